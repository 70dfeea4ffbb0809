// The producer of the Java programs. ../test_java_python_and_ruby_libraries.py describes the protocol.

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.function.IntConsumer;
import java.util.function.Supplier;
import java.util.stream.Collectors;

class Producer {
    final int rounds;
    final String master;
    final List<String> ports, followers;
    final List<Integer> acknowledged = new ArrayList<>();
    int number = 0;

    Producer(String[] given) {
        rounds = Integer.parseInt(given[0]);
        master = given[1];
        ports = List.of(given).subList(2, 5);
        followers = ports.subList(1, 3);
        // The threads of the libraries would keep a failed program running.
        Thread.setDefaultUncaughtExceptionHandler((_, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    /** Calls `send` with new numbers, and then exits. `arrived` returns the numbers for each feature. */
    void produce(IntConsumer send, Supplier<Map<String, Collection<?>>> arrived) throws Exception {
        sendMore(send, rounds);
        String before = waitForArrival(arrived);
        // The workers are busy with these numbers during the kill.
        sendMore(send, rounds);
        IO.println("working");
        while (System.in.available() == 0) {
            sendMore(send, 1);
        }
        sendMore(send, rounds);
        String after = waitForArrival(arrived);
        System.out.printf("{\"acknowledged\": %s, \"before\": %s, \"after\": %s}%n", acknowledged, before, after);
        System.exit(0);
    }

    void sendMore(IntConsumer send, int amount) throws InterruptedException {
        for (int wanted = acknowledged.size() + amount; acknowledged.size() < wanted; number++) {
            try {
                send.accept(number);
                acknowledged.add(number);
            } catch (RuntimeException error) {
                // A call may fail only if the producer's own node is killed.
                if (master.isEmpty()) {
                    throw error;
                }
                System.err.println(error);
                Thread.sleep(50);
            }
        }
    }

    String waitForArrival(Supplier<Map<String, Collection<?>>> arrived) throws InterruptedException {
        long until = System.currentTimeMillis() + 25_000;
        while (!arrived.get().values().stream().allMatch(numbers -> numbers.containsAll(acknowledged))
            && System.currentTimeMillis() < until) {
            Thread.sleep(200);
        }
        return arrived.get().entrySet().stream()
            .map(feature -> "\"" + feature.getKey() + "\": " + feature.getValue())
            .collect(Collectors.joining(", ", "{", "}"));
    }
}
