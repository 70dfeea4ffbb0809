// Fills a queue, and prints how many jobs per second one worker then processes: node rate.js PORT JOBS
const { Queue, Worker } = require('bullmq');

const JOBS_PER_BULK = 100;
const HANDLERS = 50;

async function main(port, jobs) {
  const connection = { host: '127.0.0.1', port };
  const queue = new Queue('mails', { connection });
  const mails = Array.from({ length: jobs }, (_, to) => ({ name: 'mail', data: { to }, opts: { removeOnComplete: true } }));
  while (mails.length) await queue.addBulk(mails.splice(0, JOBS_PER_BULK));

  const began = performance.now();
  const worker = new Worker(queue.name, async () => {}, { connection, concurrency: HANDLERS });
  let remaining = jobs;
  await new Promise((resolve, reject) => {
    worker.on('error', reject).on('completed', () => {
      if (--remaining === 0) resolve();
    });
  });
  const seconds = (performance.now() - began) / 1000;

  // Otherwise the next run would start with this run's stream of events.
  await queue.obliterate();
  process.stdout.write(`${jobs / seconds}\n`, () => process.exit());
}

main(Number(process.argv[2]), Number(process.argv[3]));
