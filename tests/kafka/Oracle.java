import com.google.re2j.Pattern;
import com.google.re2j.PatternSyntaxException;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.server.config.AbstractKafkaConfig;
import org.apache.kafka.storage.internals.log.LogConfig;

/** Prints what Kafka's own classes say, one line for each item. The script `oracle` describes the commands. */
public final class Oracle {
    private Oracle() {}

    public static void main(String[] arguments) throws Exception {
        switch (arguments[0]) {
            case "keys" -> {
                keys("topic", LogConfig.configKeys().values());
                keys("broker", AbstractKafkaConfig.CONFIG_DEF.configKeys().values());
                keys("group", GroupConfig.CONFIG_DEF.configKeys().values());
            }
            case "versions" -> versions();
            case "patterns" -> patterns();
            default -> throw new IllegalArgumentException("unknown command " + arguments[0]);
        }
    }

    private static void keys(String scope, Iterable<ConfigDef.ConfigKey> keys) {
        for (var key : keys) {
            String value = key.hasDefault() ? ConfigDef.convertToString(key.defaultValue, key.type) : null;
            boolean isEnumerable = key.validator instanceof ConfigDef.Range
                    || key.validator instanceof ConfigDef.ValidString
                    || key.validator instanceof ConfigDef.CaseInsensitiveValidString
                    || key.validator instanceof ConfigDef.ValidList;
            String valid = key.validator == null ? "" : isEnumerable ? key.validator.toString() : "custom";
            System.out.println(String.join("\t", scope, key.name, key.type.name(), value, valid));
        }
    }

    private static void versions() {
        for (var api : ApiKeys.brokerApis()) {
            api.toApiVersion(false).ifPresent(version -> System.out.println(
                    "api " + api.id + " " + api.oldestVersion() + " " + version.maxVersion()));
        }
        for (var feature : Feature.PRODUCTION_FEATURES) {
            System.out.println("feature " + feature.featureName() + " " + feature.minimumProduction() + " "
                    + feature.latestProduction());
        }
        System.out.println("feature " + MetadataVersion.FEATURE_NAME + " " + MetadataVersion.MINIMUM_VERSION.featureLevel()
                + " " + MetadataVersion.latestProduction().featureLevel());
    }

    private static void patterns() throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.US_ASCII));
        List<String> texts = Arrays.stream(input.readLine().split(",", -1)).map(Oracle::fromHex).toList();
        var output = new StringBuilder();
        for (String line; (line = input.readLine()) != null; output.append('\n')) {
            try {
                Pattern pattern = Pattern.compile(fromHex(line));
                texts.forEach(text -> output.append(pattern.matcher(text).matches() ? '1' : '0'));
            } catch (PatternSyntaxException error) {
                output.append("invalid");
            }
        }
        System.out.print(output);
    }

    private static String fromHex(String hex) {
        return new String(HexFormat.of().parseHex(hex), StandardCharsets.UTF_8);
    }
}
