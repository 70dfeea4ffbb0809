"""The workload of ../test_languages.py, using boto3."""

import json
import sys
import threading
import time
from itertools import count

import boto3
from botocore.exceptions import BotoCoreError, ClientError

queue, rounds = sys.argv[1], int(sys.argv[2])
sqs = boto3.client("sqs")
sent, received, deleted = [], [], []
is_over = threading.Event()


def work(worker):
    for number in count():
        if is_over.is_set():
            return
        try:
            body, attributes = f"{worker}:{number}", {"worker": {"DataType": "String", "StringValue": worker}}
            put = sqs.send_message(QueueUrl=queue, MessageBody=body, MessageAttributes=attributes)
            sent.append([put["MessageId"], body])
            asked = time.monotonic()
            answer = sqs.receive_message(
                QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=1, MessageAttributeNames=["All"]
            )
            for message in answer.get("Messages", []):
                received.append([message["MessageId"], message["Body"], asked])
                sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
                deleted.append([message["MessageId"], time.monotonic()])
        except (BotoCoreError, ClientError) as error:
            print(error, file=sys.stderr)
            is_over.wait(0.05)


def wait_for(more):
    wanted = len(deleted) + more
    while len(deleted) < wanted:
        time.sleep(0.01)


workers = [threading.Thread(target=work, args=(f"worker{index}",)) for index in range(3)]
for each in workers:
    each.start()
wait_for(rounds)
print("working", flush=True)
sys.stdin.readline()
wait_for(rounds)
is_over.set()
for each in workers:
    each.join()
print(json.dumps({"sent": sent, "received": received, "deleted": deleted}))
