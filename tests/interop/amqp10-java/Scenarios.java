import static java.util.stream.Collectors.joining;

import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Runs a client's scenarios against one broker. ../amqp10/compare.py describes the arguments and the output. */
final class Scenarios {
    interface Body {
        void run(Fixture fixture) throws Exception;
    }

    // Spring Boot can take half a minute to start on a busy machine.
    private static final int SCENARIO_SECONDS_MAX = 120;

    private final Map<String, Body> bodies = new LinkedHashMap<>();

    void add(String name, Body body) {
        bodies.put(name, body);
    }

    void runAndExit(String[] arguments) throws InterruptedException {
        Collection<String> names =
                arguments.length > 1 ? List.of(arguments).subList(1, arguments.length) : bodies.keySet();
        for (String name : names) {
            if (!bodies.containsKey(name)) {
                throw new IllegalArgumentException("unknown scenario '" + name + "'; expected one of " + bodies.keySet());
            }
        }
        System.out.println(json(names));
        for (String name : names) {
            Fixture fixture = new Fixture(arguments[0]);
            run(bodies.get(name), fixture);
            System.out.printf("{\"scenario\": %s, \"observed\": %s, \"unmet\": %s}%n",
                    json(name), json(fixture.observed), json(fixture.unmet));
        }
        // The threads of the clients would keep the program alive.
        System.exit(0);
    }

    private static void run(Body body, Fixture fixture) throws InterruptedException {
        FutureTask<Void> task = new FutureTask<>(() -> {
            try (fixture) {
                body.run(fixture);
            }
            return null;
        });
        // Some client calls wait without a limit, so the scenario gets a thread that can be abandoned.
        Thread thread = new Thread(task);
        thread.start();
        try {
            task.get(SCENARIO_SECONDS_MAX, TimeUnit.SECONDS);
        } catch (ExecutionException error) {
            Throwable failure = error.getCause();
            String cause = failure.getCause() == null ? "" : ", caused by " + failure.getCause();
            fixture.unmet.add("the scenario failed" + location(failure.getStackTrace()) + ": " + failure + cause);
        } catch (TimeoutException error) {
            fixture.unmet.add("the scenario timed out" + location(thread.getStackTrace()));
            task.cancel(true);
        }
    }

    private static String location(StackTraceElement[] stack) {
        StringBuilder location = new StringBuilder();
        for (StackTraceElement frame : stack) {
            if (frame.getClassName().matches("\\w+Scenarios")) {
                location.append(" at ").append(frame.getFileName()).append(':').append(frame.getLineNumber());
            }
        }
        return location.toString();
    }

    private static String json(Map<String, String> values) {
        synchronized (values) {
            return values.entrySet().stream()
                    .map(entry -> json(entry.getKey()) + ": " + json(entry.getValue()))
                    .collect(joining(", ", "{", "}"));
        }
    }

    private static String json(Collection<String> texts) {
        return texts.stream().map(Scenarios::json).collect(joining(", ", "[", "]"));
    }

    private static String json(String text) {
        StringBuilder quoted = new StringBuilder("\"");
        for (char character : text.toCharArray()) {
            boolean plain = character >= ' ' && character <= '~' && character != '"' && character != '\\';
            quoted.append(plain ? String.valueOf(character) : String.format("\\u%04x", (int) character));
        }
        return quoted.append('"').toString();
    }
}
