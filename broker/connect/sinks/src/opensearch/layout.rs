//! The indexes behind the name of an index, an alias or a data stream.

use serde_json::Value;

/// The query of `GET /name`, which needs the same privilege as asking whether the index exists.
pub const QUERY: &str = "filter_path=*.aliases,*.data_stream,*.settings.index.uuid,\
                         *.settings.index.creation_date,*.settings.index.blocks";

/// How far a producer's clock may be ahead of the server's.
const CLOCK_SKEW_MS: i64 = 86_400_000;

/// How earlier write indexes stay behind a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rollover {
    /// They do not, or the sink may not see them.
    #[default]
    None,
    /// An alias with `is_write_index`. Each of its indexes can be written to directly.
    Alias,
    Stream,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    /// Changes when the index is deleted and created again.
    pub uuid: String,
    /// The alias's `index_routing`.
    pub routing: Option<String>,
    pub is_read_only: bool,
    created_ms: Option<i64>,
}

#[derive(Debug, Default)]
pub struct Layout {
    /// The oldest first, and the write index last. Empty if the server does not show them.
    pub members: Vec<Member>,
    /// The position of the write index.
    pub write: Option<usize>,
    pub rollover: Rollover,
}

impl Layout {
    pub fn parse(name: &str, response: &Value) -> Layout {
        let mut indexes = Vec::from_iter(response.as_object().into_iter().flatten());
        let is_written = |index: &Value| index["aliases"][name]["is_write_index"] == true;
        let is_backing = |index: &Value| index["data_stream"].is_string();
        let created_ms = |index: &Value| {
            index["settings"]["index"]["creation_date"]
                .as_str()?
                .parse::<i64>()
                .ok()
        };
        indexes.sort_by_key(|&(name, index)| {
            let generation = name.rsplit('-').next().filter(|_| is_backing(index));
            let generation = generation.and_then(|digits| digits.parse::<u64>().ok());
            (is_written(index), generation, created_ms(index), name)
        });
        let rollover = match indexes.last() {
            Some((_, index)) if is_backing(index) => Rollover::Stream,
            Some((_, index)) if is_written(index) => Rollover::Alias,
            _ => Rollover::None,
        };
        let write = (rollover != Rollover::None || indexes.len() == 1).then(|| indexes.len() - 1);
        let members = indexes.into_iter().map(|(own, index)| {
            let settings = &index["settings"]["index"];
            Member {
                name: own.clone(),
                uuid: settings["uuid"].as_str().unwrap_or_default().to_owned(),
                routing: index["aliases"][name]["index_routing"]
                    .as_str()
                    .map(str::to_owned),
                is_read_only: ["write", "read_only"]
                    .iter()
                    .any(|block| settings["blocks"][block] == "true"),
                created_ms: created_ms(index),
            }
        });
        Layout {
            members: members.collect(),
            write,
            rollover,
        }
    }

    pub fn has(&self, index: &str) -> bool {
        self.members.iter().any(|member| member.name == index)
    }

    /// Whether the member had been rolled over long before a record with this timestamp was produced.
    pub fn predates(&self, member: usize, timestamp_ms: i64) -> bool {
        let created_ms = |at: usize| self.members.get(at)?.created_ms;
        created_ms(member + 1).is_some_and(|next| {
            Some(next) >= created_ms(member) && next.saturating_add(CLOCK_SKEW_MS) < timestamp_ms
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn index(day: i64, alias: Value) -> Value {
        let created = (day * CLOCK_SKEW_MS).to_string();
        json!({"aliases": {"a": alias}, "settings": {"index": {"creation_date": created}}})
    }

    #[test]
    fn the_write_index_is_the_one_that_the_server_would_choose() {
        let (written, backing) = (json!({"is_write_index": true}), json!({"data_stream": "a"}));
        for (response, expected, rollover) in [
            (json!({"a": {}}), Some("a"), Rollover::None),
            (
                json!({"x": index(1, written), "y": index(2, json!({}))}),
                Some("x"),
                Rollover::Alias,
            ),
            (
                json!({"x": index(1, json!({})), "y": index(2, json!({}))}),
                None,
                Rollover::None,
            ),
            (
                json!({".ds-a-1000000": backing, "shrunk-.ds-a-999999": backing}),
                Some(".ds-a-1000000"),
                Rollover::Stream,
            ),
            (Value::Null, None, Rollover::None),
        ] {
            let layout = Layout::parse("a", &response);
            let write = layout.write.map(|at| layout.members[at].name.as_str());
            assert_eq!((write, layout.rollover), (expected, rollover), "{response}");
        }
    }

    #[test]
    fn only_an_index_that_was_replaced_a_day_earlier_predates_a_record() {
        let response = json!({"x": index(1, json!({})), "y": index(2, json!({})), "z": index(9, json!({"is_write_index": true}))});
        let layout = Layout::parse("a", &response);
        assert_eq!(
            [0, 1, 2].map(|at| layout.predates(at, 10 * CLOCK_SKEW_MS)),
            [true, false, false]
        );
    }

    proptest! {
        #[test]
        fn any_response_gives_a_consistent_layout(
            indexes in prop::collection::vec(("[a9é-]{0,22}", any::<i64>(), 0..4usize), 0..5),
            time in any::<i64>(),
        ) {
            let response = Value::from_iter(indexes.into_iter().map(|(name, number, shape)| {
                let settings = json!({"index": {"creation_date": number.to_string(), "blocks": number}});
                let shapes = [
                    json!(number),
                    json!({"settings": settings, "aliases": [number]}),
                    json!({"settings": settings, "data_stream": "a"}),
                    index(0, json!({"is_write_index": true})),
                ];
                (name, shapes[shape].clone())
            }));
            let layout = Layout::parse("a", &response);
            let count = layout.members.len();
            prop_assert!(layout.write.is_none_or(|at| at + 1 == count));
            prop_assert!((0..count).all(|at| !layout.predates(at, time) || at + 1 < count));
        }
    }
}
