//! Connector files with the keys and URLs that public files for Confluent's, Aiven's and Debezium's sinks have.

use crate::connect::files::validate;

const JDBC: &str = "connector.class=io.confluent.connect.jdbc.JdbcSinkConnector";
const REDSHIFT: &str = "connector.class=io.confluent.connect.aws.redshift.RedshiftSinkConnector \
    aws.redshift.domain=c.x.us-west-2.redshift.amazonaws.com aws.redshift.port=5439 aws.redshift.database=dev \
    aws.redshift.user=u aws.redshift.password=p";
const DEBEZIUM: &str = "connector.class=io.debezium.connector.jdbc.JdbcSinkConnector \
    connection.url=jdbc:postgresql://postgres:5432/d connection.username=u connection.password=p insert.mode=upsert";
const AIVEN: &str = "connector.class=io.aiven.connect.jdbc.JdbcSinkConnector";

#[test]
fn files_for_other_vendors_sinks_are_valid() {
    for (class, keys) in [
        (
            JDBC,
            "connection.url=jdbc:postgresql://postgres:5432/ connection.user=u connection.password=p auto.create=true",
        ),
        (
            JDBC,
            "connection.url=jdbc:postgresql://db:5432/raw?user=u&password=p dialect.name=PostgreSqlDatabaseDialect insert.mode=INSERT batch.size=3000",
        ),
        (
            JDBC,
            "connection.url=jdbc:postgresql://postgres/postgres?user=u&password=p&sslmode=verify-full&sslrootcert=/tmp/ca.crt connection.loginTimeout=10",
        ),
        (
            JDBC,
            "connection.url=jdbc:postgresql://db/d connection.user=u table.name.format=public.rates insert.mode=upsert pk.mode=record_key pk.fields=id delete.enabled=true auto.evolve=true",
        ),
        (
            JDBC,
            "connection.url=jdbc:postgresql://db/d connection.user=u quote.sql.identifiers=ALWAYS table.types=TABLE db.timezone=UTC date.timezone=DB_TIMEZONE timestamp.precision.mode=microseconds max.retries=10 retry.backoff.ms=3000 connection.attempts=3 connection.backoff.ms=10000",
        ),
        (
            JDBC,
            "connection.url=jdbc:redshift://c:5439/dev?user=u&password=p&ssl=true&reWriteBatchedInserts=true&reWriteBatchedInsertsSize=512 batch.size=512",
        ),
        (
            REDSHIFT,
            "auto.create=true pk.mode=kafka confluent.license= confluent.topic.bootstrap.servers=broker:9092 confluent.topic.replication.factor=1",
        ),
        (
            REDSHIFT,
            "table.name.format=public.target insert.mode=insert delete.enabled=true pk.mode=record_key pk.fields=sno auto.evolve=true",
        ),
        (
            AIVEN,
            "connection.url=jdbc:postgresql://h:1/d?sslmode=require connection.user=u table.name.normalize=true delete.enabled=false pk.mode=record_value pk.fields=count",
        ),
        (
            AIVEN,
            "connection.url=jdbc:postgresql://h:1/d?user=u&password=p&ssl=require insert.mode=multi sql.quote.identifiers=false",
        ),
        (
            DEBEZIUM,
            "delete.enabled=true primary.key.mode=record_key schema.evolution=basic database.time_zone=UTC hibernate.dialect=org.hibernate.dialect.PostgreSQLDialect",
        ),
        (
            DEBEZIUM,
            "primary.key.mode=record_value primary.key.fields=id table.name.format=pipeline.${topic} quote.identifiers=true truncate.enabled=false",
        ),
        (
            DEBEZIUM,
            "primary.key.mode=record_key collection.name.format=hub.${source.table} batch.size=1 connection.pool.min_size=1 connection.pool.max_size=1 use.reduction.buffer=true",
        ),
    ] {
        let lines = format!("name=sink topics=orders {class} {keys}").replace(' ', "\n");
        let (is_valid, output) = validate(&lines);
        assert!(
            is_valid && !output.contains("not defined"),
            "{keys}: {output}"
        );
    }
}
