// The workload of ../../sqs_clients.py, using the AWS SDK for Java.

import java.time.Duration;
import java.util.ArrayList;
import java.util.concurrent.locks.LockSupport;
import software.amazon.awssdk.core.exception.SdkException;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.DeleteMessageBatchRequestEntry;
import software.amazon.awssdk.services.sqs.model.Message;

public class Work {
    static final SqsClient sqs = Sqs.connect(Duration.ZERO);
    static final SqsClient polling = Sqs.connect(Duration.ofSeconds(20));

    static void send(String queue, int worker, int number) {
        String body = worker + ":" + number;
        sqs.sendMessage(asked -> asked.queueUrl(queue).messageBody(body));
        IO.println("ok " + worker + " " + body);
    }

    static void receive(String queue, int worker) {
        var answer = polling.receiveMessage(asked ->
            asked.queueUrl(queue).maxNumberOfMessages(10).waitTimeSeconds(20));
        var line = new StringBuilder("ok " + worker);
        var entries = new ArrayList<DeleteMessageBatchRequestEntry>();
        for (Message message : answer.messages()) {
            line.append(" " + message.messageId() + "=" + message.body());
            var entry = DeleteMessageBatchRequestEntry.builder().id(String.valueOf(entries.size()));
            entries.add(entry.receiptHandle(message.receiptHandle()).build());
        }
        IO.println(line);
        if (!entries.isEmpty()) {
            sqs.deleteMessageBatch(asked -> asked.queueUrl(queue).entries(entries));
            IO.println("ok " + worker);
        }
    }

    static void work(String queue, int worker) {
        for (int number = 0; ; number++) {
            try {
                if (worker == 0) {
                    receive(queue, worker);
                } else {
                    send(queue, worker, number);
                }
            } catch (SdkException error) {
                IO.println("error " + worker + " " + error);
            }
            LockSupport.parkNanos(Duration.ofMillis(80).toNanos());
        }
    }

    static void main(String[] given) {
        for (int worker : new int[] {0, 1, 2}) {
            new Thread(() -> work(given[0], worker)).start();
        }
    }
}
