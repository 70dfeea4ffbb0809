// Prints the commands that BullMQ sends to add and process jobs, in hexadecimal: node record.js SOCKET JOBS
const { Queue, Worker } = require('bullmq');
const { Redis } = require('ioredis');

const TOKEN = 'worker:1';
// The commands contain timestamps, and must be the same in every run.
Date.now = () => Date.UTC(2026, 0, 1);

async function main(path, jobs) {
  const connection = new Redis({ path, maxRetriesPerRequest: null });
  const queue = new Queue('mails', { connection });
  const worker = new Worker('mails', null, { connection });
  await connection.ping();

  const recorded = [[]];
  const write = connection.stream.write.bind(connection.stream);
  connection.stream.write = (data) => {
    recorded.at(-1).push(Buffer.from(data).toString('hex'));
    return write(data);
  };

  const add = (to) => queue.add('mail', { to }, { removeOnComplete: true });
  await add(0);
  let job = await worker.getNextJob(TOKEN, { block: false });
  for (let number = 0; number <= jobs; number++) {
    // The first job belongs to the setup, because it loads a script.
    if (number > 0) recorded.push([]);
    await add(number + 1);
    // A busy worker gets its next job from the script that completes the previous one.
    const [fields, id] = await job.moveToCompleted(undefined, TOKEN, true);
    job = worker.createJob(fields, id);
  }
  process.stdout.write(JSON.stringify(recorded), () => process.exit());
}

main(process.argv[2], Number(process.argv[3]));
