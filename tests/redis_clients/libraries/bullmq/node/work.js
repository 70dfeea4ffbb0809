// Adds and processes BullMQ jobs. See test_node_and_go_libraries.py for the arguments and the output.
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, QueueEvents, Worker } = require("bullmq");

const [rounds, name, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const connect = (index) => (name ? { sentinels: nodes, name } : nodes[index]);
const kinds = {
  plain: {},
  delayed: { delay: 300 },
  prioritized: { priority: 5 },
  retried: { attempts: 2, backoff: 100 },
};
const told = { acknowledged: [], done: [], events: [], errors: [] };
const report = (error) => told.errors.push(error.message);

async function until(isTrue) {
  while (!isTrue()) await sleep(10);
}

async function handle(job) {
  if (job.name === "retried" && job.attemptsMade === 0) throw new Error("the first attempt fails");
  // The kill should find active jobs.
  await sleep(20);
  told.done.push(job.data.id);
  return job.data.id;
}

async function main() {
  const queue = new Queue("jobs", { connection: connect(0) }).on("error", report);
  const events = new QueueEvents("jobs", { connection: connect(1), lastEventId: "0-0" }).on("error", report);
  events.on("completed", ({ returnvalue }) => told.events.push(returnvalue));
  for (const index of [0, 1]) {
    // A job stalls if the reply that delivers it is lost. With the default settings, it runs again after a minute.
    const options = { connection: connect(index), concurrency: 4, lockDuration: 8000, stalledInterval: 1000 };
    new Worker("jobs", handle, options).on("error", report);
  }

  let isOver = false;
  const producers = Object.entries(kinds).map(async ([kind, options]) => {
    for (let number = 0; !isOver; number++) {
      const id = `${kind}:${number}`;
      await queue.add(kind, { id }, options).then(() => told.acknowledged.push(id), report);
      await sleep(50);
    }
  });
  await until(() => Object.keys(kinds).every((kind) => told.events.includes(`${kind}:${rounds}`)));
  console.log("working");
  await once(process.stdin, "data");
  const wanted = told.acknowledged.length + producers.length * rounds;
  await until(() => told.acknowledged.length >= wanted);
  isOver = true;
  await Promise.all(producers);

  // One script reads all counts, so it cannot miss a job that changes its state.
  const unfinished = () => queue.getJobCountByTypes("waiting", "active", "delayed", "prioritized");
  while (await unfinished()) await sleep(50);
  const completed = await queue.getCompletedCount();
  await until(() => told.events.length >= completed);
  console.log(JSON.stringify(told));
  process.exit();
}

main();
