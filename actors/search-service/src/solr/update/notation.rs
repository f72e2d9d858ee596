//! Numbers and dates as spreadsheets write them, such as `1.234,50` and `04.03.2026`. One that can be read in only one
//! way is converted. For one that can be read in two, such as `1,234` or `04/03/2026`, a parameter has to decide.

use super::super::Parameters;
use ringwork_search::schema::{Definition, Kind};
use ringwork_search::value::{self, shown};

const SAY_SEPARATOR: &str =
    "say which with --decimal-separator comma or point (over HTTP: decimalSeparator=comma or point)";
const SAY_ORDER: &str = "say which with --date-order dmy or mdy (over HTTP: dateOrder=dmy or mdy)";
/// Signs that only ever stand between groups of digits.
const GROUP_SIGNS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The entry of an answer's header that has [`Notation::assumed_separator`].
pub(crate) const ASSUMED_SEPARATOR: &str = "assumedDecimalSeparator";

/// How one table writes its values.
pub(super) struct Notation {
    decimal_separator: Option<char>,
    is_day_first: Option<bool>,
    /// Without a parameter, `1.234` is a fraction, as in Solr. That is doubtful if another number has a decimal comma.
    doubtful_point: Option<String>,
    has_decimal_comma: bool,
}

impl Notation {
    pub(super) fn of(parameters: &Parameters) -> Result<Self, String> {
        let decimal_separator = match parameters.get("decimalSeparator") {
            None => None,
            Some("comma" | ",") => Some(','),
            Some("point" | ".") => Some('.'),
            Some(other) => {
                return Err(format!("decimalSeparator={:?} is neither comma nor point", shown(other)));
            }
        };
        let is_day_first = match parameters.get("dateOrder") {
            None => None,
            Some(order @ ("dmy" | "mdy")) => Some(order == "dmy"),
            Some(other) => return Err(format!("dateOrder={:?} is neither dmy nor mdy", shown(other))),
        };
        Ok(Self { decimal_separator, is_day_first, doubtful_point: None, has_decimal_comma: false })
    }

    /// The decimal separator with which numbers were read although no parameter names it. A client that sends a file
    /// in parts must get the same one for all.
    pub(super) fn assumed_separator(&self) -> Option<&'static str> {
        self.has_decimal_comma.then_some("comma").or(self.doubtful_point.as_ref().map(|_| "point"))
    }

    /// A value as its field takes it. One that is no number or date in any notation stays, to be refused later.
    pub(super) fn converted(&mut self, text: String, field: Option<&Definition>) -> Result<String, String> {
        let converted = match field.map(|field| (&field.kind, field.has_many)) {
            Some((kind @ (Kind::Long | Kind::Double), has_many)) => {
                let is_whole = *kind == Kind::Long;
                let number = self.number(text.trim(), is_whole, has_many)?;
                if is_whole { number.and_then(without_zero_fraction) } else { number }
            }
            Some((Kind::Date, _)) => self.date(text.trim())?,
            // The type of the field is about to be guessed.
            // Four groups are more likely an IP address than billions.
            None if text.matches('.').count() == 3 && !text.contains(',') => None,
            None => {
                let number =
                    self.decimal_separator.and_then(|separator| plain_number(text.trim(), separator));
                number.or_else(|| self.is_day_first.and_then(|_| self.date(text.trim()).ok()?))
            }
            Some(_) => None,
        };
        Ok(converted.unwrap_or(text))
    }

    fn number(&mut self, text: &str, is_whole: bool, has_many: bool) -> Result<Option<String>, String> {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Ok(None);
        }
        if let Some(separator) = self.decimal_separator {
            let wrong =
                || format!("{:?} is not a number with the decimal separator {separator:?}", shown(text));
            return plain_number(text, separator).map(Some).ok_or_else(wrong);
        }

        let unclear = |text: &str, other: &str| format!("{:?} may be {other}; {SAY_SEPARATOR}", shown(text));
        let converted = match (plain_number(text, '.'), plain_number(text, ',')) {
            (None, None) => None,
            _ if has_many && text.contains([',', ' ']) => return Err(unclear(text, "one number or several")),
            (Some(one), Some(other)) if one != other && (is_whole || text.contains(',')) => {
                return Err(unclear(text, "a fraction or a number of thousands"));
            }
            (Some(one), Some(other)) => {
                self.doubtful_point =
                    self.doubtful_point.take().or_else(|| (one != other).then(|| text.to_owned()));
                Some(one)
            }
            (with_point, with_comma) => {
                self.has_decimal_comma |= with_comma.is_some();
                with_point.or(with_comma)
            }
        };

        match self.doubtful_point.as_ref().filter(|_| self.has_decimal_comma) {
            Some(doubtful) => {
                Err(unclear(doubtful, "a number of thousands, because others have a decimal comma"))
            }
            None => Ok(converted),
        }
    }

    fn date(&self, text: &str) -> Result<Option<String>, String> {
        if value::date(text, 0).is_ok() {
            return Ok(None);
        }

        let (day, time) = text.split_once(' ').unwrap_or((text, "0:00"));
        let Some(sign) = day.chars().find(|sign| ['.', '/', '-'].contains(sign)) else { return Ok(None) };
        let parts = Vec::from_iter(day.trim_end_matches(',').split(sign));
        let numbers = parts.iter().map(|part| part.parse::<u16>().ok()).collect::<Option<Vec<_>>>();

        let (year, month, day) = match numbers.as_deref() {
            Some(&[year, month, day]) if parts[0].len() == 4 => (year, month, day),
            Some(&[first, second, year]) if parts[2].len() == 4 => {
                // Those who write dots put the day first.
                let is_day_first =
                    self.is_day_first.or((sign == '.' || first > 12 || first == second).then_some(true));
                let unclear =
                    || format!("{:?} may have the day or the month first; {SAY_ORDER}", shown(text));
                match is_day_first.or((second > 12).then_some(false)).ok_or_else(unclear)? {
                    true => (year, second, first),
                    false => (year, first, second),
                }
            }
            Some([_, _, _]) if parts[2].len() == 2 => {
                return Err(format!(
                    "the year of {:?} has two digits; save the dates with four",
                    shown(text)
                ));
            }
            _ => return Ok(None),
        };

        let written = time_of_day(time.trim()).map(|time| format!("{year:04}-{month:02}-{day:02}T{time}"));
        Ok(written.and_then(|written| value::date(&written, 0).ok()).map(value::date_text))
    }
}

/// A number without groups and with a decimal point, if it is well-formed with this decimal separator.
fn plain_number(text: &str, separator: char) -> Option<String> {
    let (whole, fraction) =
        text.split_once(separator).map_or((text, None), |(whole, rest)| (whole, Some(rest)));
    let other = if separator == '.' { ',' } else { '.' };
    let groups = Vec::from_iter(whole.split(|sign| sign == other || GROUP_SIGNS.contains(&sign)));

    if let [first, later @ ..] = &groups[..]
        && !later.is_empty()
    {
        let first = first.strip_prefix(['-', '+']).unwrap_or(first);
        let is_group = |group: &&str| group.len() == 3 && group.bytes().all(|byte| byte.is_ascii_digit());
        if !(1..=3).contains(&first.len()) || first.starts_with('0') || !later.iter().all(is_group) {
            return None;
        }
    }

    let plain = groups.concat() + &fraction.map(|fraction| format!(".{fraction}")).unwrap_or_default();
    value::double(&plain).is_ok().then_some(plain)
}

/// `None` if it has another fraction, so that the refusal shows the number as it was written.
fn without_zero_fraction(number: String) -> Option<String> {
    let Some((whole, fraction)) = number.split_once('.') else { return Some(number) };
    fraction.bytes().all(|digit| digit == b'0').then(|| whole.to_owned())
}

/// `9:05` and `9:05 PM` with an hour of two digits, from 0 to 23.
fn time_of_day(text: &str) -> Option<String> {
    let (hour, rest) = text.split_once(':')?;
    let hour: u8 = hour.parse().ok()?;
    let rest = rest.to_ascii_uppercase();
    let (hour, rest) = match (rest.strip_suffix("AM"), rest.strip_suffix("PM")) {
        (None, None) => (hour, rest.as_str()),
        _ if !(1..=12).contains(&hour) => return None,
        (Some(rest), _) => (hour % 12, rest),
        (_, Some(rest)) => (hour % 12 + 12, rest),
    };
    Some(format!("{hour:02}:{}", rest.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_search::schema::default_schema;

    /// The last of some values of a field.
    fn converted(query: &str, field: &str, values: &[&str]) -> Result<String, String> {
        let schema = default_schema();
        let mut notation = Notation::of(&Parameters::of(query).unwrap())?;
        let field = schema.definition(field).filter(|_| !field.is_empty());
        values.iter().try_fold(String::new(), |_, text| notation.converted((*text).to_owned(), field))
    }

    #[test]
    fn what_has_one_meaning_is_converted() {
        for (query, field, text, expected) in [
            ("", "a_d", "12,5", "12.5"),
            ("", "a_d", "-0,125", "-0.125"),
            ("", "a_d", "1.234,50", "1234.50"),
            ("", "a_d", "1,234.50", "1234.50"),
            ("", "a_d", "1\u{a0}234,5", "1234.5"),
            ("", "a_d", "1.234", "1.234"),
            ("", "a_d", "1,5E3", "1.5E3"),
            ("", "a_d", "1,23,4", "1,23,4"),
            ("", "a_i", "1.234.567", "1234567"),
            ("decimalSeparator=comma", "", "192.168.100.200", "192.168.100.200"),
            ("", "a_i", "12,00", "12"),
            ("", "a_i", "12,5", "12,5"),
            ("", "a_dt", "2026-03-04 9:05", "2026-03-04T09:05:00Z"),
            ("", "a_s", "12,5", "12,5"),
            ("", "", "12,5", "12,5"),
            ("decimalSeparator=comma", "", "12,5", "12.5"),
            ("decimalSeparator=comma", "a_d", "1.234", "1234"),
            ("decimalSeparator=comma", "a_ds", "1,234", "1.234"),
            ("decimalSeparator=point", "a_i", "1,234", "1234"),
            ("", "a_dt", "04.03.2026", "2026-03-04T00:00:00Z"),
            ("", "a_dt", "4.3.2026 9:05", "2026-03-04T09:05:00Z"),
            ("", "a_dt", "3/14/2026 12:05:09 am", "2026-03-14T00:05:09Z"),
            ("", "a_dt", "14/03/2026", "2026-03-14T00:00:00Z"),
            ("", "a_dt", "2026/03/04", "2026-03-04T00:00:00Z"),
            ("", "a_dt", "31.02.2026", "31.02.2026"),
            ("", "a_dt", "2026-03-04 10:00+01", "2026-03-04 10:00+01"),
            ("dateOrder=mdy", "a_dt", "04/03/2026 1:00 PM", "2026-04-03T13:00:00Z"),
        ] {
            assert_eq!(converted(query, field, &[text]).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn the_refusal_of_what_has_two_meanings_names_the_option() {
        for (query, field, values, said) in [
            ("", "a_d", &["1,234"][..], "--decimal-separator"),
            ("", "a_i", &["1.000"], "--decimal-separator"),
            ("", "a_ds", &["1,2"], "one number or several"),
            ("", "a_d", &["1.234", "7", "12,5"], "\"1.234\" may be"),
            ("", "a_d", &["12,5", "1.234"], "\"1.234\" may be"),
            ("decimalSeparator=comma", "a_d", &["12.5"], "decimal separator ','"),
            ("", "a_dt", &["04/03/2026"], "--date-order"),
            ("dateOrder=dmy", "a_dt", &["04.03.26"], "two digits"),
            ("dateOrder=ymd", "a_dt", &[], "neither"),
        ] {
            assert!(converted(query, field, values).unwrap_err().contains(said), "{values:?}");
        }
    }
}
