// Writes at the master and reads at a replica, before and after a node dies. The arguments are the Redis ports.
const { once } = require("events");
const { connect } = require("./ioredis.js");

async function main() {
  const nodes = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const master = connect(nodes, process.env.REDIS_PASSWORD);
  const replica = master.duplicate({ role: "slave", connectionName: "mufakat-replica" });
  const read = [[], []];
  for (let number = 0; number < 20; number++) {
    if (number === 10) {
      console.log("working");
      await once(process.stdin, "data");
    }
    await master.set("number", number);
    read[0].push(Number(await master.get("number")));
    read[1].push(Number(await replica.get("number")));
  }
  console.log(JSON.stringify(read));
  process.exit();
}

main();
