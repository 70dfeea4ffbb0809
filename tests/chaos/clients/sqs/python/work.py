"""The workload of ../../sqs_clients.py, using boto3."""

import sys
import threading
import time
from itertools import count

from botocore.exceptions import BotoCoreError, ClientError
from sqs_client import connect_sqs

queue = sys.argv[1]
sqs, polling = connect_sqs(), connect_sqs(20)
printing = threading.Lock()


def report(*words):
    with printing:
        print(*words, flush=True)


def send(worker, number):
    sqs.send_message(QueueUrl=queue, MessageBody=f"{worker}:{number}")
    report("ok", worker, f"{worker}:{number}")


def receive(worker, number):
    messages = polling.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=20).get("Messages", [])
    report("ok", worker, *(f"{each['MessageId']}={each['Body']}" for each in messages))
    if messages:
        entries = [{"Id": str(index), "ReceiptHandle": each["ReceiptHandle"]} for index, each in enumerate(messages)]
        sqs.delete_message_batch(QueueUrl=queue, Entries=entries)
        report("ok", worker)


def work(worker, step):
    for number in count():
        try:
            step(worker, number)
        except (BotoCoreError, ClientError) as error:
            report("error", worker, repr(error))
        time.sleep(0.08)  # Limits the load, because all clients share the processors with the nodes.


for worker, step in enumerate((receive, send, send)):
    threading.Thread(target=work, args=(worker, step)).start()
