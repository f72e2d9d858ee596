//! An incremental parser for server-sent events (WHATWG HTML, section 9.2.6), with a limit on event size. The caller
//! interprets the events and reconnects.

/// The lines up to an empty one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Block {
    /// Its own `id:` field.
    pub id: Option<String>,
    /// The last `id:` seen in this or an earlier block.
    pub last_id: Option<String>,
    /// The `event:` field; empty for an ordinary message.
    pub kind: String,
    /// The `data:` lines. A browser reports only a block that has any as an event.
    pub data: Option<String>,
    /// Its last comment.
    pub comment: String,
}

/// A line or event exceeds the size limit, so parsing cannot continue.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("received an event of more than {} MiB", .0 >> 20)]
pub struct Oversized(usize);

/// The state between two pieces.
pub struct EventParser {
    /// The maximum size of a line, and of the data of a block.
    bytes_max: usize,
    line: Vec<u8>,
    /// The last byte was a carriage return, so a line feed that follows belongs to it.
    after_return: bool,
    past_first_line: bool,
    /// The last `id:` at the end of the last block, with data or without.
    resume_after: Option<String>,
    block: Block,
}

impl EventParser {
    /// A parser for the start of a stream.
    pub fn new(bytes_max: usize) -> Self {
        let block = Block::default();
        Self {
            bytes_max,
            line: Vec::new(),
            after_return: false,
            past_first_line: false,
            resume_after: None,
            block,
        }
    }

    /// The id to resume after if the stream ends here: the last `id:` in a complete block, even one without data.
    pub fn resume_after(&self) -> Option<&str> {
        self.resume_after.as_deref()
    }

    /// Takes the next piece and appends the blocks that it completes.
    pub fn feed(&mut self, piece: &[u8], blocks: &mut Vec<Block>) -> Result<(), Oversized> {
        for &byte in piece {
            let continues_return = std::mem::replace(&mut self.after_return, byte == b'\r') && byte == b'\n';
            match byte {
                b'\n' if continues_return => {}
                b'\r' | b'\n' => self.end_line(blocks)?,
                _ if self.line.len() >= self.bytes_max => return Err(Oversized(self.bytes_max)),
                _ => self.line.push(byte),
            }
        }
        Ok(())
    }

    fn end_line(&mut self, blocks: &mut Vec<Block>) -> Result<(), Oversized> {
        let bytes = std::mem::take(&mut self.line);
        let text = String::from_utf8_lossy(&bytes);
        let mut line = text.as_ref();
        if !std::mem::replace(&mut self.past_first_line, true) {
            line = line.strip_prefix('\u{feff}').unwrap_or(line);
        }
        if line.is_empty() {
            self.end_block(blocks);
            return Ok(());
        }
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "data" => {
                self.block.data.iter_mut().for_each(|data| data.push('\n'));
                let data = self.block.data.get_or_insert_default();
                if data.len() + value.len() >= self.bytes_max {
                    return Err(Oversized(self.bytes_max));
                }
                data.push_str(value);
            }
            "event" => value.clone_into(&mut self.block.kind),
            "id" if !value.contains('\0') => self.block.id = Some(value.to_owned()),
            "" => value.clone_into(&mut self.block.comment),
            // `retry:` is ignored too, because each client has its own backoff.
            _ => {}
        }
        Ok(())
    }

    fn end_block(&mut self, blocks: &mut Vec<Block>) {
        let block = std::mem::take(&mut self.block);
        if block.id.is_some() {
            self.resume_after.clone_from(&block.id);
        }
        if block != Block::default() {
            blocks.push(Block { last_id: self.resume_after.clone(), ..block });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BYTES_MAX: usize = 4 << 20;

    type Event = (Option<String>, String, String);

    fn blocks(pieces: &[&[u8]]) -> Vec<Block> {
        let mut parser = EventParser::new(BYTES_MAX);
        let mut blocks = Vec::new();
        for piece in pieces {
            parser.feed(piece, &mut blocks).unwrap();
        }
        blocks
    }

    fn all(pieces: &[&[u8]]) -> Vec<Event> {
        blocks(pieces).into_iter().filter_map(|it| Some((it.last_id, it.kind, it.data?))).collect()
    }

    fn event(last_id: Option<&str>, kind: &str, data: &str) -> Event {
        (last_id.map(str::to_owned), kind.to_owned(), data.to_owned())
    }

    #[test]
    fn a_block_without_data_has_its_own_id_and_its_comment() {
        let [start, end] = blocks(&[b"event: start\nid: 7\n\n\n: stopping\n\n"]).try_into().unwrap();
        assert_eq!((start.kind.as_str(), start.id.as_deref(), start.data), ("start", Some("7"), None));
        assert_eq!((end.comment.as_str(), end.id), ("stopping", None));
    }

    #[test]
    fn fields_comments_and_line_ends_are_understood() {
        let bytes =
            b"\xef\xbb\xbf: hi\n\nid: 1\ndata: a\ndata:b\n\nevent: note\r\ndata\r\n\r\nid\rdata: c\r\rdata: x";
        let expected = [event(Some("1"), "", "a\nb"), event(Some("1"), "note", ""), event(Some(""), "", "c")];
        assert_eq!(all(&[bytes]), expected);
    }

    #[test]
    fn an_id_without_data_moves_the_place_to_resume_but_is_no_event() {
        assert_eq!(all(&[b"id: 7\n\nid: 8\0\n\ndata: x\n\n"]), [event(Some("7"), "", "x")]);
        let mut parser = EventParser::new(BYTES_MAX);
        for (piece, place) in
            [(": hi\n\n", None), ("id: 7\n", None), ("\n", Some("7")), ("id: 9\ndat", Some("7"))]
        {
            parser.feed(piece.as_bytes(), &mut Vec::new()).unwrap();
            assert_eq!(parser.resume_after(), place, "{piece:?}");
        }
    }

    #[test]
    fn a_line_without_an_end_is_not_collected_for_ever() {
        let mut parser = EventParser::new(BYTES_MAX);
        let piece = vec![b'x'; 1 << 20];
        let outcome: Result<(), Oversized> = (0..6).try_for_each(|_| parser.feed(&piece, &mut Vec::new()));
        assert_eq!(outcome, Err(Oversized(BYTES_MAX)));
        let mut parser = EventParser::new(BYTES_MAX);
        let line = [b"data: ".as_slice(), &piece, b"\n"].concat();
        let outcome: Result<(), Oversized> = (0..6).try_for_each(|_| parser.feed(&line, &mut Vec::new()));
        assert_eq!(outcome, Err(Oversized(BYTES_MAX)));
    }

    proptest! {
        #[test]
        fn any_cut_of_any_bytes_gives_the_same_events(
            tokens in prop::collection::vec(prop::sample::select(vec![
                "id", "data", "event", ":", " ", "\r", "\n", "\r\n", "\n\n", "ä", "\u{feff}", "x"]), 0..40),
            cut in 0usize..80,
        ) {
            let bytes = tokens.concat().into_bytes();
            let cut = cut.min(bytes.len());
            prop_assert_eq!(blocks(&[&bytes]), blocks(&[&bytes[..cut], &bytes[cut..]]));
        }
    }
}
