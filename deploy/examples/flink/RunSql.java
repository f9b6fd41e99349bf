import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.StatementSet;
import org.apache.flink.table.api.TableEnvironment;

/**
 * Runs the SQL files named by the arguments in an embedded Flink cluster. All INSERT statements form one job, and the
 * program exits when that job ends.
 *
 * <p>A statement ends with a semicolon at the end of a line. ${NAME} stands for an environment variable.
 */
public final class RunSql {
    private static final Pattern VARIABLE = Pattern.compile("\\$\\{(\\w+)}");
    private static final Pattern SET = Pattern.compile("SET '(.+)' = '(.*)'");

    private RunSql() {}

    private static String variable(String name) {
        return Objects.requireNonNull(System.getenv(name), "the environment variable " + name + " is not set");
    }

    private static List<String> statements(Path file) throws Exception {
        String text = Files.readString(file).replaceAll("(?m)^\\s*--.*$", "");
        text = text.replaceAll("(?m)^EXECUTE STATEMENT SET BEGIN$|(?<=;\\n)END;$", "");
        text = VARIABLE.matcher(text).replaceAll(match -> Matcher.quoteReplacement(variable(match.group(1))));
        return Pattern.compile("(?m);\\s*$").splitAsStream(text).map(String::strip).filter(s -> !s.isEmpty()).toList();
    }

    private static void run(String[] files) throws Exception {
        Configuration settings = Configuration.fromMap(Map.of(
                "parallelism.default", "1",
                "restart-strategy.type", "none",
                // The cluster is one process, so a missed heartbeat means only that the machine is busy.
                "heartbeat.timeout", "1 h",
                "table.local-time-zone", "UTC",
                "jobmanager.bind-host", "127.0.0.1",
                "taskmanager.bind-host", "127.0.0.1",
                "rest.bind-address", "127.0.0.1",
                "rest.bind-port", "0"));
        List<String> statements = new ArrayList<>();
        for (String file : files) {
            for (String statement : statements(Path.of(file))) {
                Matcher set = SET.matcher(statement);
                if (set.matches()) {
                    settings.setString(set.group(1), set.group(2));
                } else {
                    statements.add(statement);
                }
            }
        }
        TableEnvironment tables = TableEnvironment.create(EnvironmentSettings.newInstance().withConfiguration(settings).build());
        StatementSet job = tables.createStatementSet();
        for (String statement : statements) {
            if (statement.startsWith("INSERT")) {
                job.addInsertSql(statement);
            } else {
                tables.executeSql(statement);
            }
        }
        job.execute().await();
    }

    public static void main(String[] files) {
        try {
            run(files);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        // The embedded cluster has threads that would keep the JVM running.
        System.exit(0);
    }
}
