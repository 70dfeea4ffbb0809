// Broadcasts between two socket.io servers. See test_node_and_go_libraries.py for the arguments and the output.
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter } = require("@socket.io/redis-adapter");
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

const [rounds, name, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const told = { received: [], errors: [] };
const report = (error) => told.errors.push(error.message);
const connect = (index) => new Redis(name ? { sentinels: nodes, name } : nodes[index]).on("error", report);

async function until(isTrue) {
  while (!(await isTrue())) await sleep(10);
}

// Starts a server with one browser, which joins the room.
async function start(index) {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(connect(index), connect(index)) });
  server.on("connection", (socket) => socket.join("room"));
  return { server, browser: io(`http://127.0.0.1:${http.address().port}`) };
}

async function main() {
  const [sender, receiver] = [await start(0), await start(1)];
  receiver.browser.on("number", (number) => told.received.push(number));
  const seesBoth = ({ server }) => server.in("room").fetchSockets().then((all) => all.length === 2, () => false);
  let sent = 0;

  // Waits until each server finds both browsers and more broadcasts have arrived. Returns their range.
  async function exchange() {
    await until(async () => (await seesBoth(sender)) && (await seesBoth(receiver)));
    const first = sent;
    await until(() => told.received.at(-1) >= first + Number(rounds));
    return [first, told.received.at(-1)];
  }

  setInterval(() => sender.server.to("room").emit("number", sent++), 20);
  told.before = await exchange();
  console.log("working");
  await once(process.stdin, "data");
  told.after = await exchange();
  console.log(JSON.stringify(told));
  process.exit();
}

main();
