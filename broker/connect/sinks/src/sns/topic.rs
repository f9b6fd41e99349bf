//! What a topic's ARN says about it.

pub struct Topic {
    pub arn: String,
    pub region: String,
    pub is_fifo: bool,
}

impl Topic {
    pub fn parse(arn: &str) -> Result<Topic, String> {
        let arn = arn.trim();
        // The region becomes part of a host name.
        let is_name = |text: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            !text.is_empty() && text.chars().all(is_allowed)
        };
        match arn.split(':').collect::<Vec<_>>()[..] {
            ["arn", partition, "sns", region, account, name]
                if [partition, region, account].into_iter().all(is_name)
                    && is_name(name.strip_suffix(".fifo").unwrap_or(name)) =>
            {
                Ok(Topic {
                    arn: arn.to_owned(),
                    region: region.to_owned(),
                    is_fifo: name.ends_with(".fifo"),
                })
            }
            ["arn", _, "sns", _, _, _, _] => {
                Err("this is the ARN of a subscription: remove its last part".into())
            }
            _ => {
                Err("expected a topic ARN such as arn:aws:sns:us-east-1:123456789012:alerts".into())
            }
        }
    }
}
