// The workload of ../test_languages.py, using the AWS SDK for Java.

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import software.amazon.awssdk.core.exception.SdkException;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.Message;
import software.amazon.awssdk.services.sqs.model.MessageAttributeValue;

public class Work {
    // Each element is a JSON array.
    static final List<String> sent = Collections.synchronizedList(new ArrayList<>());
    static final List<String> received = Collections.synchronizedList(new ArrayList<>());
    static final List<String> deleted = Collections.synchronizedList(new ArrayList<>());
    static volatile boolean isOver = false;

    static double now() {
        return System.nanoTime() / 1e9;
    }

    static void round(SqsClient sqs, String queue, String worker, String body) {
        var attribute = MessageAttributeValue.builder().dataType("String").stringValue(worker).build();
        var put = sqs.sendMessage(
            asked -> asked.queueUrl(queue).messageBody(body).messageAttributes(Map.of("worker", attribute)));
        sent.add("[\"" + put.messageId() + "\", \"" + body + "\"]");
        double began = now();
        var answer = sqs.receiveMessage(asked ->
            asked.queueUrl(queue).maxNumberOfMessages(10).waitTimeSeconds(1).messageAttributeNames("All"));
        for (Message message : answer.messages()) {
            received.add("[\"" + message.messageId() + "\", \"" + message.body() + "\", " + began + "]");
            sqs.deleteMessage(asked -> asked.queueUrl(queue).receiptHandle(message.receiptHandle()));
            deleted.add("[\"" + message.messageId() + "\", " + now() + "]");
        }
    }

    static void work(SqsClient sqs, String queue, String worker) {
        for (int number = 0; !isOver; number++) {
            try {
                try {
                    round(sqs, queue, worker, worker + ":" + number);
                } catch (SdkException error) {
                    System.err.println(error);
                    Thread.sleep(50);
                }
            } catch (InterruptedException error) {
                return;
            }
        }
    }

    static void waitFor(int more) throws InterruptedException {
        int wanted = deleted.size() + more;
        while (deleted.size() < wanted) {
            Thread.sleep(10);
        }
    }

    public static void main(String[] given) throws Exception {
        int rounds = Integer.parseInt(given[1]);
        var sqs = SqsClient.create();
        List<Thread> workers = new ArrayList<>();
        for (String worker : List.of("worker0", "worker1", "worker2")) {
            workers.add(new Thread(() -> work(sqs, given[0], worker)));
        }
        workers.forEach(Thread::start);
        waitFor(rounds);
        System.out.println("working");
        System.in.read();
        waitFor(rounds);
        isOver = true;
        for (Thread worker : workers) {
            worker.join();
        }
        System.out.println("{\"sent\": " + sent + ", \"received\": " + received + ", \"deleted\": " + deleted + "}");
        System.exit(0);
    }
}
