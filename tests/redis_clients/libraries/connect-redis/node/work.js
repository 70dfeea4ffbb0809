// Logs users in at two Express servers. See test_node_and_go_libraries.py for the arguments and the output.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient, createSentinel } from "redis";

const [rounds, name, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const told = { acknowledged: [], done: [], errors: [] };
const report = (error) => told.errors.push(error.message);
const cookies = {};

async function until(isTrue) {
  while (!isTrue()) await sleep(10);
}

// Starts a server and returns its address.
async function start(index) {
  const client = name ? createSentinel({ name, sentinelRootNodes: nodes }) : createClient({ socket: nodes[index] });
  await client.on("error", report).connect();
  const store = new RedisStore({ client });
  const app = express().use(session({ store, secret: "test", resave: false, saveUninitialized: false }));
  app.post("/login/:user", (request, response) => {
    request.session.user = request.params.user;
    request.session.save((error) => (error ? response.status(500).send(error.message) : response.end()));
  });
  app.get("/user", (request, response) => response.send(request.session.user));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

const servers = [await start(0), await start(1)];
const userAt = async (server, cookie) => (await fetch(`${server}/user`, { headers: { cookie } })).text();
let isOver = false;
const browsers = servers.map(async (server, index) => {
  for (let number = 0; !isOver; number++) {
    const user = `user${index}:${number}`;
    const response = await fetch(`${server}/login/${user}`, { method: "POST" });
    const message = await response.text();
    if (response.ok) {
      cookies[user] = [servers[1 - index], response.headers.get("set-cookie").split(";")[0]];
      told.acknowledged.push(user);
    } else report({ message });
    await sleep(10);
  }
});

await until(() => told.acknowledged.length >= rounds);
told.before = await userAt(...cookies["user0:0"]);
console.log("working");
await once(process.stdin, "data");
const wanted = told.acknowledged.length + Number(rounds);
await until(() => told.acknowledged.length >= wanted);
isOver = true;
await Promise.all(browsers);
// Each user visits the server that did not create the session.
for (const user of told.acknowledged) told.done.push(await userAt(...cookies[user]));
console.log(JSON.stringify(told));
process.exit();
