// The workload of ../test_languages.py, using the AWS SDK for JavaScript.
const { SQS } = require("@aws-sdk/client-sqs");

const QueueUrl = process.argv[2];
const rounds = Number(process.argv[3]);
const sqs = new SQS();
const sent = [];
const received = [];
const deleted = [];
let isOver = false;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function round(worker, body) {
  const MessageAttributes = { worker: { DataType: "String", StringValue: worker } };
  const put = await sqs.sendMessage({ QueueUrl, MessageBody: body, MessageAttributes });
  sent.push([put.MessageId, body]);
  const asked = performance.now();
  const { Messages = [] } = await sqs.receiveMessage({
    QueueUrl, MaxNumberOfMessages: 10, WaitTimeSeconds: 1, MessageAttributeNames: ["All"],
  });
  for (const { MessageId, Body, ReceiptHandle } of Messages) {
    received.push([MessageId, Body, asked]);
    await sqs.deleteMessage({ QueueUrl, ReceiptHandle });
    deleted.push([MessageId, performance.now()]);
  }
}

async function work(worker) {
  for (let number = 0; !isOver; number++) {
    try {
      await round(worker, `${worker}:${number}`);
    } catch (error) {
      console.error(String(error));
      await sleep(50);
    }
  }
}

async function waitFor(more) {
  const wanted = deleted.length + more;
  while (deleted.length < wanted) {
    await sleep(10);
  }
}

async function main() {
  const workers = ["worker0", "worker1", "worker2"].map(work);
  await waitFor(rounds);
  console.log("working");
  await new Promise((resolve) => process.stdin.once("data", resolve));
  await waitFor(rounds);
  isOver = true;
  await Promise.all(workers);
  console.log(JSON.stringify({ sent, received, deleted }));
  process.exit();
}

main();
