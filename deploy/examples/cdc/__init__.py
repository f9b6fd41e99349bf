"""PostgreSQL, Debezium on Apache Kafka Connect, a SQL rule, and its alerts in a table."""
