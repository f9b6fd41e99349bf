//! Listeners, connections and requests.

use super::super::{ConfigDef, OWN_PACE, Valid, int, list, long, text, text_unset};
use super::{BOUNDED_WAITS, THREADS};

pub(super) static DEFS: &[ConfigDef] = &[
    list(
        "listeners",
        "PLAINTEXT://:9092",
        "Where the server listens, as `name://host:port`, comma separated. An empty host or \
         0.0.0.0 is every interface.",
    )
    .high(),
    list(
        "advertised.listeners",
        "",
        "The addresses advertised to clients, as `name://host:port`; those of `listeners` if unset.",
    )
    .high(),
    text(
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL",
        "The security protocol of each listener name, as `name:protocol`.",
    )
    .high(),
    text_unset(
        "inter.broker.listener.name",
        "The listener that brokers use among themselves. If unset: PLAINTEXT, or else INTERNAL.",
    ),
    list(
        "ottla.peer.extra.listeners",
        "",
        "Listeners that accept replication and controller traffic besides the inter-broker and controller \
         listeners. Name both the old and the new listener here while you change `inter.broker.listener.name` \
         in a rolling restart. Specific to Ottla.",
    ),
    text(
        "security.inter.broker.protocol",
        "PLAINTEXT",
        "The security protocol between brokers, if `inter.broker.listener.name` is unset.",
    )
    .valid(Valid::OneOf(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"])),
    list(
        "controller.listener.names",
        "",
        "The listeners of the controller, comma separated. Clients never use them.",
    )
    .high(),
    int(
        "socket.send.buffer.bytes",
        "-1",
        "SO_SNDBUF of a connection; -1, Ottla's default, leaves it to the system (Kafka's is 102400).",
    )
    .at_least(-1)
    .high(),
    int(
        "socket.receive.buffer.bytes",
        "-1",
        "SO_RCVBUF of a connection; -1, Ottla's default, leaves it to the system (Kafka's is 102400).",
    )
    .at_least(-1)
    .high(),
    int(
        "socket.request.max.bytes",
        "104857600",
        "Maximum size of a request. A connection that announces a larger one is closed. Capped at 5/8 of \
         queued.max.request.bytes; requests other than Produce are capped at 16 MiB, or at 1/8 of it if that \
         is less.",
    )
    .at_least(1024)
    .high(),
    int(
        "socket.listen.backlog.size",
        "50",
        "Size of the listen backlog.",
    )
    .at_least(1),
    long(
        "socket.connection.setup.timeout.ms",
        "10000",
        "Timeout for connecting to another node.",
    )
    .at_least(1)
    .no_effect(OWN_PACE),
    long(
        "socket.connection.setup.timeout.max.ms",
        "30000",
        "Maximum to which the connection timeout grows after failures.",
    )
    .at_least(1)
    .no_effect(OWN_PACE),
    int(
        "max.connections",
        "2147483647",
        "Maximum number of connections, over all listeners.",
    )
    .at_least(0)
    .cluster_wide(),
    int(
        "max.connections.per.ip",
        "2147483647",
        "Maximum number of connections from one IP address.",
    )
    .at_least(0)
    .cluster_wide(),
    text(
        "max.connections.per.ip.overrides",
        "",
        "Per-address overrides of the connection limit, as `address:count`, comma separated. Host names are \
         not accepted.",
    )
    .cluster_wide(),
    int(
        "max.connection.creation.rate",
        "2147483647",
        "Maximum number of new connections per second, over all listeners. Further connections wait.",
    )
    .at_least(0)
    .cluster_wide(),
    long(
        "connections.max.idle.ms",
        "600000",
        "A connection that is idle for longer is closed; -1 is never.",
    )
    .at_least(-1),
    int(
        "connection.failed.authentication.delay.ms",
        "100",
        "How long the broker delays the response to a failed login, and the closing of its connection.",
    )
    .at_least(0)
    .low(),
    int(
        "num.network.threads",
        "3",
        "Threads that read requests and write responses.",
    )
    .at_least(1)
    .high()
    .no_effect(THREADS)
    .cluster_wide(),
    int(
        "num.io.threads",
        "8",
        "Threads that process requests.",
    )
    .at_least(1)
    .high()
    .no_effect(THREADS)
    .cluster_wide(),
    int(
        "queued.max.requests",
        "500",
        "Maximum number of requests queued for a thread.",
    )
    .at_least(1)
    .high()
    .no_effect("requests are processed as soon as they are read, without a queue"),
    long(
        "queued.max.request.bytes",
        "-1",
        "Maximum total bytes of unprocessed requests larger than 16 KiB; at the limit, the broker pauses \
         reading. -1 is 3/32 of the memory budget (ottla.memory.bytes).",
    )
    .at_least(-1),
    int(
        "request.timeout.ms",
        "30000",
        "How long a request to another node may take.",
    )
    .at_least(1)
    .high()
    .no_effect(OWN_PACE),
    int(
        "fetch.max.bytes",
        "57671680",
        "Maximum bytes that one fetch returns, whatever the client asks for.",
    )
    .at_least(1024),
    int(
        "max.request.partition.size.limit",
        "2000",
        "Maximum number of partitions in a DescribeTopicPartitions response.",
    )
    .at_least(1),
    int(
        "max.incremental.fetch.session.cache.slots",
        "1000",
        "Incremental fetch sessions that the broker holds (KIP-227).",
    )
    .at_least(0),
    int(
        "fetch.purgatory.purge.interval.requests",
        "1000",
        "Purge interval of Kafka's fetch purgatory, in requests.",
    )
    .no_effect(BOUNDED_WAITS),
    int(
        "producer.purgatory.purge.interval.requests",
        "1000",
        "Purge interval of Kafka's produce purgatory, in requests.",
    )
    .no_effect(BOUNDED_WAITS),
    int(
        "delete.records.purgatory.purge.interval.requests",
        "1",
        "Purge interval of Kafka's DeleteRecords purgatory, in requests.",
    )
    .no_effect(BOUNDED_WAITS),
];
