//! Splits CSV into rows and cells, by Solr's rules. The `csv` crate cannot do that: it accepts any text, also with a
//! quote that is never closed, and it knows escapes only within quotes.

use ringwork_core::internal::reason::at_line;
use ringwork_search::limits::VALUES_MAX;
use std::io::BufRead;

/// How a table is written. Each character is ASCII.
#[derive(Clone, Copy)]
pub(crate) struct Dialect {
    pub(super) separator: u8,
    pub(super) quote: Option<u8>,
    pub(super) escape: Option<u8>,
    /// Whether a quote also opens a cell after spaces, as in `1, "a,b"`.
    pub(super) skips_spaces: bool,
    /// Otherwise line ends are text, as between the values of one cell.
    pub(super) has_rows: bool,
    /// Whether a carriage return is text, unless a line feed follows.
    pub(super) has_bare_returns: bool,
}

impl Dialect {
    pub(crate) fn with_separator(separator: u8) -> Self {
        Self {
            separator,
            quote: Some(b'"'),
            escape: None,
            skips_spaces: true,
            has_rows: true,
            has_bare_returns: false,
        }
    }

    /// MySQL does not escape carriage returns. The first line shows whether they end rows instead.
    pub(super) fn for_text(self, text: &str) -> Self {
        let first_end = text.find(['\r', '\n']).map_or("", |place| &text[place..]);
        let is_lone = first_end.starts_with('\r') && !first_end[1..].starts_with(['\n', '\\']);
        Self { has_bare_returns: self.is_dump() && !is_lone, ..self }
    }

    fn ends_cell(self, byte: u8) -> bool {
        byte == self.separator || self.has_rows && matches!(byte, b'\r' | b'\n')
    }

    fn is_space(self, byte: u8) -> bool {
        matches!(byte, b' ' | b'\t') && byte != self.separator
    }

    /// MySQL and PostgreSQL write this.
    fn is_dump(self) -> bool {
        self.escape == Some(b'\\') && self.quote.is_none()
    }
}

/// The separator that a spreadsheet has used, going by the first line. Also returns whether that line only names it.
pub(crate) fn separator_of(text: &[u8]) -> (u8, bool) {
    let from_first = &text[text.iter().take_while(|byte| b"\r\n".contains(byte)).count()..];
    let line = &from_first[..first_row_bytes(from_first)];
    if let [b's', b'e', b'p', b'=', separator] = line
        && text.starts_with(line)
    {
        return (*separator, true);
    }

    let outside_quotes = || line.split(|byte| *byte == b'"').step_by(2).flatten();
    let count = |separator: &u8| outside_quotes().filter(|byte| *byte == separator).count();

    // Names can have commas, too. A separator that sets a column `id` apart is the right one.
    let has_id = |separator: &u8| {
        let mut names = line.split(|byte| byte == separator).map(<[u8]>::trim_ascii);
        names.any(|name| name.eq_ignore_ascii_case(b"id") || name.eq_ignore_ascii_case(b"\"id\""))
    };
    let separators =
        [b'|', b'\t', b';', b','].into_iter().filter(|separator| *separator != b'|' || has_id(separator));
    (separators.max_by_key(|separator| (has_id(separator), count(separator))).unwrap_or(b','), false)
}

/// The size of the first row without its end, whatever the separator is. A quoted cell can have several lines.
pub(crate) fn first_row_bytes(text: &[u8]) -> usize {
    let mut is_quoted = false;
    for (at, byte) in text.iter().enumerate() {
        match byte {
            // A quote within a cell, as in 5", is text. One after a closing quote is the second half of a doubled one.
            b'"' => {
                is_quoted = !is_quoted && text[..at].last().is_none_or(|before| b",;\t|\"".contains(before))
            }
            b'\r' | b'\n' if !is_quoted => return at,
            _ => {}
        }
    }
    let line_end = memchr::memchr2(b'\r', b'\n', text).filter(|_| is_quoted);
    line_end.unwrap_or(text.len())
}

/// The text after its first lines.
pub(crate) fn after_lines(mut text: &str, lines: usize) -> &str {
    for _ in 0..lines {
        let Some(end) = text.find(['\r', '\n']) else { return "" };
        text = &text[end + if text[end..].starts_with("\r\n") { 2 } else { 1 }..];
    }
    text
}

#[derive(Default)]
pub(crate) struct Cell {
    pub(super) bytes: Vec<u8>,
    pub(super) is_quoted: bool,
    /// Whether spaces were before its quote.
    pub(super) is_spaced: bool,
    /// A dump's `\N`.
    pub(super) is_null: bool,
}

impl Cell {
    /// The input is UTF-8, and only ASCII is taken out of it.
    pub(crate) fn text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.bytes)
    }
}

/// What is wrong, and in which line.
pub(crate) struct Malformed {
    pub(super) line: usize,
    pub(super) why: String,
}

impl From<Malformed> for String {
    fn from(Malformed { line, why }: Malformed) -> Self {
        at_line(line, why)
    }
}

pub(crate) struct Rows<R> {
    pub(crate) input: R,
    dialect: Dialect,
    line: usize,
    /// Where the last cell began.
    cell_line: usize,
}

impl<R: BufRead> Rows<R> {
    /// `line` is the number of the input's first line.
    pub(crate) fn new(input: R, dialect: Dialect, line: usize) -> Self {
        Self { input, dialect, line, cell_line: line }
    }

    /// The next row with its first line. Empty lines are none.
    pub(crate) fn next_row(&mut self) -> Result<Option<(usize, Vec<Cell>)>, Malformed> {
        while self.take_line_end()? {}
        if self.peek()?.is_none() {
            return Ok(None);
        }

        let (line, mut cells) = (self.line, vec![self.cell()?]);
        while self.take_if(Some(self.dialect.separator))? {
            if cells.len() > VALUES_MAX {
                return Err(self.malformed(format!("there are more than {VALUES_MAX} values")));
            }
            cells.push(self.cell()?);
        }
        Ok(Some((line, cells)))
    }

    fn malformed(&self, why: impl Into<String>) -> Malformed {
        Malformed { line: self.cell_line, why: why.into() }
    }

    fn peek(&mut self) -> Result<Option<u8>, Malformed> {
        let first = self.input.fill_buf().map(|bytes| bytes.first().copied());
        first.map_err(|error| self.malformed(error.to_string()))
    }

    fn take(&mut self) -> Result<Option<u8>, Malformed> {
        let byte = self.peek()?;
        self.input.consume(usize::from(byte.is_some()));
        self.line += usize::from(byte == Some(b'\n'));
        Ok(byte)
    }

    fn take_if(&mut self, wanted: Option<u8>) -> Result<bool, Malformed> {
        Ok(wanted.is_some() && self.peek()? == wanted && self.take()?.is_some())
    }

    fn take_line_end(&mut self) -> Result<bool, Malformed> {
        if !self.dialect.has_rows {
            return Ok(false);
        }
        let (has_return, has_feed) = (self.take_if(Some(b'\r'))?, self.take_if(Some(b'\n'))?);
        self.line += usize::from(has_return && !has_feed);
        Ok(has_return || has_feed)
    }

    /// Moves bytes to `to` until one `stops` that.
    fn take_until(&mut self, to: &mut Vec<u8>, stops: impl Fn(u8) -> bool) -> Result<(), Malformed> {
        while self.peek()?.is_some_and(|byte| !stops(byte)) {
            // These bytes are in the buffer already.
            let buffered = self.input.fill_buf().unwrap_or_default();
            let run = &buffered[..buffered.iter().position(|byte| stops(*byte)).unwrap_or(buffered.len())];
            to.extend_from_slice(run);
            self.line += memchr::memchr_iter(b'\n', run).count();

            let count = run.len();
            self.input.consume(count);
        }
        Ok(())
    }

    fn is_at_end_of_cell(&mut self) -> Result<bool, Malformed> {
        Ok(self.peek()?.is_none_or(|byte| self.dialect.ends_cell(byte)))
    }

    fn cell(&mut self) -> Result<Cell, Malformed> {
        let (dialect, mut cell) = (self.dialect, Cell::default());
        self.cell_line = self.line;
        if dialect.skips_spaces {
            self.take_until(&mut cell.bytes, |byte| !dialect.is_space(byte))?;
        }

        if let Some(quote) = dialect.quote
            && self.take_if(Some(quote))?
        {
            let (text, mut spaces) = (self.quoted(quote)?, Vec::new());
            self.take_until(&mut spaces, |byte| !dialect.is_space(byte))?;
            if self.is_at_end_of_cell()? {
                return Ok(Cell { bytes: text, is_quoted: true, is_spaced: !cell.bytes.is_empty(), ..cell });
            }

            // After a space, the quotes of ` "Hello" she said` are text.
            if cell.bytes.is_empty() || text.iter().any(|byte| dialect.ends_cell(*byte) || *byte == quote) {
                let (quote, line) = (char::from(quote), self.line);
                return Err(self.malformed(format!(
                    "a value begins with {quote}, and goes on after the next one, in line {line}; close the quote, or \
                     write one within a value as {quote}{quote}"
                )));
            }
            cell.bytes.extend([&[quote][..], &text, &[quote], &spaces].concat());
        }

        loop {
            self.take_until(&mut cell.bytes, |byte| dialect.ends_cell(byte) || Some(byte) == dialect.escape)?;
            if dialect.has_bare_returns && self.take_if(Some(b'\r'))? && self.peek()? != Some(b'\n') {
                cell.bytes.push(b'\r');
                cell.is_null = false;
                continue;
            }
            if !self.take_if(dialect.escape)? {
                return Ok(cell);
            }

            let may_be_null = dialect.is_dump() && cell.bytes.is_empty();
            self.escaped(&mut cell.bytes)?;
            cell.is_null = may_be_null && cell.bytes == b"N" && self.is_at_end_of_cell()?;
        }
    }

    /// The text after an opening quote.
    fn quoted(&mut self, quote: u8) -> Result<Vec<u8>, Malformed> {
        let (escape, mut text) = (self.dialect.escape, Vec::new());
        loop {
            self.take_until(&mut text, |byte| byte == quote || Some(byte) == escape)?;
            match self.take()? {
                None => return Err(self.malformed(format!("the quote {} is not closed", char::from(quote)))),
                Some(byte) if byte != quote => self.escaped(&mut text)?,
                Some(_) if self.take_if(Some(quote))? => text.push(quote),
                Some(_) => return Ok(text),
            }
        }
    }

    /// Adds what an escape stands for.
    fn escaped(&mut self, to: &mut Vec<u8>) -> Result<(), Malformed> {
        let Some(byte) = self.take()? else { return Err(self.malformed("nothing follows the last escape")) };
        to.push(match byte {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'b' => 8,
            b'f' => 12,
            b'0' if self.dialect.is_dump() => 0,
            b'v' if self.dialect.is_dump() => 11,
            b'u' if self.dialect.escape == Some(b'\\') && !self.dialect.is_dump() => {
                let wrong = "\\u needs the four hexadecimal digits of a character";
                let character = self.character()?.ok_or_else(|| self.malformed(wrong))?;
                to.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            other => other,
        });
        Ok(())
    }

    /// The character after `\u`, which may take a second one.
    fn character(&mut self) -> Result<Option<char>, Malformed> {
        let Some(first) = self.code_unit()? else { return Ok(None) };
        let is_pair =
            (0xd800..0xdc00).contains(&first) && self.take_if(Some(b'\\'))? && self.take_if(Some(b'u'))?;
        let second = if is_pair { self.code_unit()? } else { None };
        Ok(char::decode_utf16([first].into_iter().chain(second)).next().and_then(Result::ok))
    }

    fn code_unit(&mut self) -> Result<Option<u16>, Malformed> {
        let mut unit = 0;
        for _ in 0..4 {
            let Some(digit) = self.take()?.and_then(|byte| char::from(byte).to_digit(16)) else {
                return Ok(None);
            };
            unit = unit << 4 | digit as u16;
        }
        Ok(Some(unit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CSV: Dialect = Dialect {
        separator: b',',
        quote: Some(b'"'),
        escape: None,
        skips_spaces: true,
        has_rows: true,
        has_bare_returns: false,
    };
    const ESCAPED: Dialect = Dialect { escape: Some(b'\\'), ..CSV };
    const DUMP: Dialect = Dialect { separator: b'\t', quote: None, has_bare_returns: true, ..ESCAPED };

    /// Each row as its line and its cells, with `|` before each. The input comes byte by byte.
    fn read(text: &str, dialect: Dialect) -> Result<Vec<String>, String> {
        let mut rows = Rows::new(std::io::BufReader::with_capacity(1, text.as_bytes()), dialect, 1);
        let cell = |cell: Cell| format!("|{}", if cell.is_null { "null".into() } else { cell.text() });
        let all = std::iter::from_fn(|| rows.next_row().transpose());
        all.map(|row| {
            row.map(|(line, cells)| format!("{line}{}", String::from_iter(cells.into_iter().map(cell))))
        })
        .map(|row| Ok(row?))
        .collect()
    }

    #[test]
    fn quotes_and_escapes_are_taken_out() {
        for (text, dialect, rows) in [
            ("a,\"b\n\"\"c\" ,\r\n\r\n5\"\rd", CSV, &["1|a|b\n\"c|", "4|5\"", "5|d"][..]),
            ("1, \"a,b\", \"Hi\" she said, c", CSV, &["1|1|a,b| \"Hi\" she said| c"]),
            (r#"a\,b,"\"\u00e9\ud83d\ude00\n""#, ESCAPED, &["1|a,b|\"é😀\n"]),
            ("C:\\\\t\t\"a\\\nb\\\tc\t\\N\t\\No\n2", DUMP, &["1|C:\\t|\"a\nb\tc|null|No", "3|2"]),
            ("a\r\\\nb\r\tc\\v\r\n2", DUMP, &["1|a\r\nb\r|c\u{b}", "3|2"]),
        ] {
            assert_eq!(read(text, dialect).unwrap(), rows);
        }
    }

    #[test]
    fn damage_is_refused_with_its_line() {
        let wide = format!("a\n{}", ",".repeat(VALUES_MAX + 1));
        for (text, dialect, why) in [
            ("a\n1,\"b\n2,c\n", CSV, "is not closed"),
            ("a\n1,\"b\n2,\"c\"\n", CSV, "in line 3"),
            ("a\n1, \"b\n2,\"c\"\n", CSV, "in line 3"),
            ("a\nb\\", DUMP, "nothing follows"),
            ("a\n\\ud83dx", ESCAPED, "hexadecimal"),
            (&wide, CSV, "more than"),
        ] {
            let error = read(text, dialect).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(why), "{error}");
        }
    }

    #[test]
    fn the_separator_is_outside_of_quotes() {
        assert_eq!(separator_of(b"\r\nid;\"a,b,c\"\r1,2,3"), (b';', false));
        assert_eq!(
            (separator_of(b"\"a\n(b)\";id\n1,5;2").0, separator_of(b"a;5\"\n\",1,2,3").0),
            (b';', b';')
        );
        assert_eq!((separator_of(b"ID|a,b,c").0, separator_of(b"a|b|c,d").0), (b'|', b','));
        assert_eq!((separator_of(b"id"), separator_of(b"sep=|\r\n")), ((b',', false), (b'|', true)));
    }
}
