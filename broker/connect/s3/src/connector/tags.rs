//! Object tags: `s3.object.tagging`.

use object_store::TagSet;
use ottla_connect::config::Settings;
use ottla_connect::error::ConnectError;

const PAIRS: &str = "s3.object.tagging.key.value.pairs";
const OFFSET_TAGS: [&str; 3] = ["startOffset", "endOffset", "recordCount"];
/// S3's limits.
const TAGS_MAX: usize = 10;
const KEY_CHARS_MAX: usize = 128;
const VALUE_CHARS_MAX: usize = 256;

#[derive(Debug)]
pub struct Tagging {
    configured: TagSet,
    /// Whether an object is uploaded without tags if the store rejects them.
    pub optional: bool,
}

impl Tagging {
    pub fn of(settings: &Settings) -> Result<Option<Tagging>, ConnectError> {
        if !settings.boolean("s3.object.tagging") {
            return Ok(None);
        }
        let invalid = |why: String| Err(ConnectError::config(format!("{PAIRS}: {why}")));
        let (mut configured, mut keys) = (TagSet::default(), OFFSET_TAGS.to_vec());
        for pair in settings.list(PAIRS).iter().filter(|pair| !pair.is_empty()) {
            let split = pair
                .split_once(':')
                .map(|(key, value)| (key.trim(), value.trim()));
            let Some((key, value)) = split.filter(|(key, _)| !key.is_empty()) else {
                return invalid(format!("{pair} is not of the form key:value"));
            };
            if key.chars().count() > KEY_CHARS_MAX || value.chars().count() > VALUE_CHARS_MAX {
                return invalid(format!(
                    "a key has at most {KEY_CHARS_MAX} characters, and a value {VALUE_CHARS_MAX}"
                ));
            }
            if keys.contains(&key) {
                return invalid(format!("the tag {key} is set twice"));
            }
            if keys.len() == TAGS_MAX {
                return invalid(format!(
                    "an object has at most {TAGS_MAX} tags, including {}",
                    OFFSET_TAGS.join(", ")
                ));
            }
            keys.push(key);
            configured.push(key, value);
        }
        let on_error = settings.required_text("s3.object.behavior.on.tagging.error");
        Ok(Some(Tagging {
            configured,
            optional: on_error.eq_ignore_ascii_case("ignore"),
        }))
    }

    pub fn tags(&self, first: i64, last: i64, records: u64) -> TagSet {
        let mut tags = self.configured.clone();
        let values = [first.to_string(), last.to_string(), records.to_string()];
        for (key, value) in OFFSET_TAGS.iter().zip(values) {
            tags.push(key, &value);
        }
        tags
    }
}
