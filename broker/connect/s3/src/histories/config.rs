//! The connector's configuration: one choice for each group of keys.

use ottla_connect::config::Props;
use ottla_connect::converter::{self, Converters};
use ottla_connect::errors::Pipeline;
use ottla_connect::transform::Chain;
use rand::RngExt;
use rand::rngs::StdRng;

pub const BUCKETS: [&str; 2] = ["east", "west"];
pub const AUDIT_KEY: &str = "an audit key of more than 32 bytes, for tests";

/// Each choice is `key=value` pairs between spaces. `~` stands for the package of Kafka's transforms.
const GROUPS: &[&[&str]] = &[
    &[
        "",
        "partitioner.class=FieldPartitioner partition.field.name=region",
        "partitioner.class=FieldPartitioner partition.field.name=region,kind",
        "partitioner.class=DailyPartitioner timestamp.extractor=Record",
        "partitioner.class=HourlyPartitioner timestamp.extractor=RecordField timestamp.field=time",
        "partitioner.class=TimeBasedPartitioner partition.duration.ms=1000 path.format=mm-ss",
    ],
    &["timezone=UTC", "timezone=Europe/Berlin"],
    &[
        "flush.size=1",
        "flush.size=4",
        "flush.size=9",
        "flush.size=1000",
    ],
    &[
        "",
        "rotate.interval.ms=3600000",
        "rotate.schedule.interval.ms=1000",
        "ottla.rotate.idle.ms=300",
    ],
    &[
        "",
        "transforms=t transforms.t.type=~MaskField$Value transforms.t.fields=region transforms.t.replacement=eu",
        "transforms=t transforms.t.type=~InsertField$Value transforms.t.static.field=x transforms.t.static.value=y",
        "transforms=t transforms.t.type=~RegexRouter transforms.t.regex=.* transforms.t.replacement=merged",
        "transforms=t transforms.t.type=~Filter transforms.t.predicate=p predicates=p \
         predicates.p.type=~predicates.HasHeaderKey predicates.p.name=internal",
    ],
    &[
        "",
        "s3.compression.type=gzip",
        "store.kafka.keys=true keys.format.class=JsonFormat",
    ],
    &[
        "errors.tolerance=all",
        "errors.tolerance=all",
        "errors.tolerance=none",
    ],
    &["aws.secret.access.key=one", "aws.secret.access.key=two"],
    &[
        "s3.bucket.name=east",
        "s3.bucket.name=east",
        "s3.bucket.name=west",
        "s3.bucket.name=forbidden",
    ],
    &["", "ottla.audit.enable=true", "ottla.audit.enable=true"],
];
const PARTITIONER: usize = 0;
const WALL_CLOCK: usize = 5;
const TOLERANCE: usize = 6;
const BUCKET: usize = 8;
const AUDIT: usize = 9;

/// A bucket and a `topics.dir`.
pub type Folder = (String, String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    choices: Vec<usize>,
    pub directory: u32,
}

impl Config {
    pub fn draw(random: &mut StdRng) -> Config {
        let choices = GROUPS.iter().map(|g| random.random_range(0..g.len()));
        Config {
            choices: choices.collect(),
            directory: 0,
        }
    }

    pub fn change(&mut self, random: &mut StdRng) {
        let group = random.random_range(0..=GROUPS.len());
        match GROUPS.get(group) {
            Some(choices) => self.choices[group] = random.random_range(0..choices.len()),
            None => self.directory = random.random_range(0..=self.directory + 1),
        }
    }

    pub fn tolerate(&mut self) {
        self.choices[TOLERANCE] = 0;
    }

    pub fn tolerates(&self) -> bool {
        GROUPS[TOLERANCE][self.choices[TOLERANCE]].ends_with("all")
    }

    pub fn correct_bucket(&mut self) {
        self.choices[BUCKET] = 0;
    }

    /// Auditing refuses paths by the wall clock.
    pub fn is_audited(&self) -> bool {
        self.choices[AUDIT] > 0 && self.choices[PARTITIONER] != WALL_CLOCK
    }

    pub fn folder(&self) -> Folder {
        let (_, bucket) = GROUPS[BUCKET][self.choices[BUCKET]]
            .split_once('=')
            .unwrap();
        (bucket.to_owned(), format!("d{}", self.directory))
    }

    /// The keys that differ between configurations.
    pub fn text(&self) -> String {
        let groups = GROUPS.len() - usize::from(!self.is_audited());
        let chosen = (0..groups).map(|group| GROUPS[group][self.choices[group]]);
        let chosen = chosen.collect::<Vec<_>>().join(" ");
        format!("{chosen} topics.dir={}", self.folder().1)
    }

    pub fn props(&self) -> Props {
        let fixed = "name=c connector.class=S3SinkConnector topics=t format.class=JsonFormat locale=en \
                     aws.access.key.id=id behavior.on.null.values=ignore";
        let text = format!("{fixed} {}", self.text());
        let text = text.replace('~', "org.apache.kafka.connect.transforms.");
        let pairs = text.split_whitespace().map(|p| p.split_once('=').unwrap());
        let mut props: Props = pairs.map(|(k, v)| (k.into(), v.into())).collect();
        // It also signs the plans of a connector that is not audited.
        props.insert("ottla.audit.key".into(), AUDIT_KEY.into());
        props
    }
}

pub fn pipeline(props: &Props) -> Pipeline {
    let plain = Props::from_iter([("schemas.enable".into(), "false".into())]);
    let build = |class: &str, keys: &Props, header| {
        converter::build(&format!("org.apache.kafka.connect.{class}"), keys, header).unwrap()
    };
    Pipeline {
        converters: Converters {
            key: build("storage.StringConverter", &Props::new(), false),
            value: build("json.JsonConverter", &plain, false),
            header: build("storage.SimpleHeaderConverter", &Props::new(), true),
        },
        transforms: Chain::build(props).expect("valid transforms"),
    }
}
