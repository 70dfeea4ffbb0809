// The workload of ../../sqs_clients.py, using the AWS SDK for JavaScript.
const { setTimeout: sleep } = require("node:timers/promises");
const { connectSqs } = require("./sqs");

const QueueUrl = process.argv[2];
const sqs = connectSqs();
const polling = connectSqs(20);

async function send(worker, number) {
  await sqs.sendMessage({ QueueUrl, MessageBody: `${worker}:${number}` });
  console.log(`ok ${worker} ${worker}:${number}`);
}

async function receive(worker) {
  const { Messages = [] } = await polling.receiveMessage({ QueueUrl, MaxNumberOfMessages: 10, WaitTimeSeconds: 20 });
  console.log(`ok ${worker}`, ...Messages.map(({ MessageId, Body }) => `${MessageId}=${Body}`));
  if (Messages.length) {
    const Entries = Messages.map(({ ReceiptHandle }, index) => ({ Id: String(index), ReceiptHandle }));
    await sqs.deleteMessageBatch({ QueueUrl, Entries });
    console.log(`ok ${worker}`);
  }
}

[receive, send, send].forEach(async (step, worker) => {
  for (let number = 0; ; number++) {
    await step(worker, number).catch((error) => console.log(`error ${worker} ${error}`));
    await sleep(80);
  }
});
