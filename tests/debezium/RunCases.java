import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.data.SchemaAndValue;
import org.apache.kafka.connect.header.ConnectHeaders;
import org.apache.kafka.connect.header.Header;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.storage.SimpleHeaderConverter;
import org.apache.kafka.connect.transforms.Transformation;

/** Runs transform cases with the Java classes. Reads a JSON array of cases and prints the output lines of each. */
public class RunCases {
    static final String TOPIC = "orders";
    static final Long TIMESTAMP = 1_767_452_645_678L;

    public static void main(String[] arguments) throws Exception {
        ObjectMapper mapper = new ObjectMapper();
        List<List<String>> outputs = new ArrayList<>();
        for (JsonNode each : mapper.readTree(System.in)) {
            outputs.add(run(each));
        }
        mapper.writeValue(System.out, outputs);
    }

    @SuppressWarnings("unchecked")
    static List<String> run(JsonNode input) throws Exception {
        Map<String, String> keys = new HashMap<>();
        input.get("keys").properties().forEach(key -> keys.put(key.getKey(), key.getValue().asText()));
        var transform = (Transformation<SourceRecord>) Class.forName(keys.remove("type")).getConstructor().newInstance();
        try {
            transform.configure(keys);
        } catch (RuntimeException error) {
            return List.of("refused " + error);
        }
        // A source record, because the outbox router sets a null partition, which a sink record cannot have.
        SourceRecord record = record(input);
        try {
            record = transform.apply(record);
            return record == null ? List.of("dropped") : lines(record);
        } catch (RuntimeException error) {
            return List.of("error " + error);
        }
    }

    static SourceRecord record(JsonNode input) {
        ConnectHeaders headers = new ConnectHeaders();
        for (JsonNode header : input.get("headers")) {
            String name = header.get(0).asText();
            headers.add(name, new SimpleHeaderConverter().toConnectHeader(TOPIC, name, bytes(header.get(1))));
        }
        SchemaAndValue key = read(input.get("key"));
        SchemaAndValue value = read(input.get("value"));
        String topic = input.path("topic").asText(TOPIC);
        return new SourceRecord(null, null, topic, 3, key.schema(), key.value(), value.schema(), value.value(), TIMESTAMP, headers);
    }

    static List<String> lines(SourceRecord record) {
        List<String> lines = new ArrayList<>();
        if (!TOPIC.equals(record.topic())) {
            lines.add("topic " + record.topic());
        }
        if (!TIMESTAMP.equals(record.timestamp())) {
            lines.add("timestamp " + record.timestamp());
        }
        if (record.keySchema() != null || record.key() != null) {
            lines.add("key " + write(record.keySchema(), record.key()));
        }
        lines.add("value " + write(record.valueSchema(), record.value()));
        for (Header header : record.headers()) {
            lines.add("header " + header.key() + " " + write(header.schema(), header.value()));
        }
        return lines;
    }

    static byte[] bytes(JsonNode text) {
        return text.asText().getBytes(StandardCharsets.UTF_8);
    }

    static JsonConverter json(boolean hasSchema) {
        JsonConverter converter = new JsonConverter();
        converter.configure(Map.of("schemas.enable", hasSchema), false);
        return converter;
    }

    static SchemaAndValue read(JsonNode text) {
        return text == null ? SchemaAndValue.NULL : json(text.asText().startsWith("{\"schema\":")).toConnectData(TOPIC, bytes(text));
    }

    static String write(Schema schema, Object value) {
        byte[] bytes = json(schema != null).fromConnectData(TOPIC, schema, value);
        return bytes == null ? "null" : new String(bytes, StandardCharsets.UTF_8);
    }
}
