// The workload of ../work.py, using ioredis and redlock. See ../test_failover.py for arguments and output.
const Redis = require("ioredis");
const Redlock = require("redlock");

const [name, rounds, lockMs, ...addresses] = process.argv.slice(2);
const sentinels = addresses.map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) }));
const lines = {};
const held = [];
let isOver = false;

async function work(worker) {
  const client = new Redis({ sentinels, name });
  client.on("error", () => {});
  const locks = new Redlock([client], { retryCount: -1, retryDelay: 20 });
  locks.on("clientError", () => {});
  for (let number = 0; !isOver; number++) {
    try {
      const asked = performance.now();
      const lock = await locks.lock("lock", Number(lockMs));
      const taken = performance.now();
      try {
        await client.set(`${worker}:${number}`, number);
        lines[`${worker}:${number}`] = number;
      } finally {
        held.push([taken, Math.min(performance.now(), asked + Number(lockMs))]);
        await lock.unlock();
      }
    } catch {
      await new Promise((resolve) => setTimeout(resolve, 50));
    }
  }
  client.disconnect();
}

async function done(more) {
  const wanted = Object.keys(lines).length + more;
  while (Object.keys(lines).length < wanted) {
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

async function main() {
  const workers = ["worker0", "worker1", "worker2"].map(work);
  await done(Number(rounds));
  console.log("working");
  await new Promise((resolve) => process.stdin.once("data", resolve));
  await done(Number(rounds));
  isOver = true;
  await Promise.all(workers);
  console.log(JSON.stringify({ lines, held }));
  process.exit();
}

main();
