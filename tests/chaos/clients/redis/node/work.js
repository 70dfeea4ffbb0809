// The workload of ../../redis_clients.py, using ioredis or node-redis.
const { setTimeout: sleep } = require("node:timers/promises");

const [name, ...addresses] = process.argv.slice(2);
const nodes = addresses.map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) }));

async function work(client, worker) {
  for (; ; await sleep(10)) {
    await client.incr(`${name}:${worker}`).then(
      (count) => console.log(`ok ${worker} ${count}`),
      (error) => console.log(`error ${worker} ${error}`),
    );
  }
}

const target = name.endsWith("-proxy") ? nodes[0] : nodes;
Promise.resolve(require(`./${name}.js`).connect(target, process.env.TOKEN)).then((client) =>
  [0, 1, 2].forEach((worker) => work(client, worker)),
);
