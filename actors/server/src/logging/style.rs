//! Formats the logger's own lines like those of tracing-subscriber. They bypass tracing, because they must appear even
//! if the queue is full and regardless of `log.level`.

use ringwork_platform::time::Clock;
use serde_json::{Map, Value};
use std::time::{Duration, UNIX_EPOCH};
use tracing::Level;

/// The end of the year 9999. A wrong clock may report a later time, but five-digit years cannot be formatted.
const LAST_MS: u64 = 253_402_300_799_999;

/// The line format and the clock for timestamps.
#[derive(Clone)]
pub(super) struct Style {
    pub(super) json: bool,
    pub(super) clock: Clock,
}

impl Style {
    /// Formats a line, including its newline. `number` repeats the count from the message as a JSON field for scripts.
    pub(super) fn line(
        &self,
        level: Level,
        target: &str,
        message: &str,
        number: Option<(&str, u64)>,
    ) -> Vec<u8> {
        let wall = Duration::from_millis(self.clock.wall_ms().min(LAST_MS));
        let time = humantime::format_rfc3339_micros(UNIX_EPOCH + wall);
        let line = if self.json {
            let mut object = Map::new();
            object.insert("timestamp".to_owned(), time.to_string().into());
            object.insert("level".to_owned(), level.as_str().into());
            object.insert("message".to_owned(), message.into());
            object.extend(number.map(|(name, number)| (name.to_owned(), number.into())));
            object.insert("target".to_owned(), super::targets::name_of(target).into());
            Value::Object(object).to_string()
        } else {
            // The message may quote untrusted text, so replace newlines and other control characters.
            let shown: String = message.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
            format!("{time} {:>5} {shown}", level.as_str())
        };
        (line + "\n").into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_platform::time::{Moment, TimeSource};
    use std::sync::Arc;

    struct Wrong;

    impl TimeSource for Wrong {
        fn wall_ms(&self) -> u64 {
            u64::MAX
        }
        fn moment(&self) -> Moment {
            Duration::ZERO
        }
    }

    #[test]
    fn it_is_one_line_in_the_format_of_the_others() {
        let said = |json| {
            let style = Style { json, clock: Clock::of(Arc::new(Wrong)) };
            let line = style.line(Level::WARN, "a::b", "3 were \"lost\"\u{1b}\n!", Some(("dropped", 3)));
            String::from_utf8(line).unwrap()
        };
        assert_eq!(said(false), "9999-12-31T23:59:59.999000Z  WARN 3 were \"lost\"  !\n");
        let object: Value = serde_json::from_str(&said(true)).unwrap();
        assert_eq!((said(true).matches('\n').count(), &object["dropped"]), (1, &Value::from(3)));
        assert_eq!((&object["level"], &object["target"]), (&"WARN".into(), &"a::b".into()));
        assert_eq!(object["message"], "3 were \"lost\"\u{1b}\n!");
    }
}
