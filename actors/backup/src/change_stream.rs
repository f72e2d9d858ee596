//! `export --follow`: prints the changes of each cut of an archive, and a mark from which a later command can resume.
//!
//! The command keeps nothing between its runs. To resume, it restores the mark's state into a [`Mirror`] without
//! printing it. Where that is impossible, it tells the receiver to forget everything, and prints the newest state.

use super::archive::{Archive, Link, Point, Segment, Span};
use super::extract::Part;
use super::files::{Directory, sha256};
use super::mirror::{Feed, Mirror};
use super::storage::{Place, is_unavailable};
use super::times::time;
use super::warn;
use ringwork_server::command::client::CliError;
use ringwork_server::command::progress::Progress;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io::Write;

/// One state of one history, as one program prints it.
#[derive(Clone)]
struct Mark {
    span: u64,
    cut: u64,
    link: Link,
    /// A hash of the archive's id, the versions of the entities, and `--only`.
    view: String,
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { span, cut, link, view } = self;
        write!(f, "{span}-{cut}-{}-{}-{view}", link.next_segment, link.checksum)
    }
}

impl Mark {
    fn parse(text: &str) -> Option<Self> {
        let [span, cut, segment, checksum, view] = Vec::from_iter(text.trim().split('-')).try_into().ok()?;
        let link = Link { next_segment: segment.parse().ok()?, checksum: checksum.to_owned() };
        Some(Self { span: span.parse().ok()?, cut: cut.parse().ok()?, link, view: view.to_owned() })
    }
}

/// The state at a mark.
struct State {
    mark: Mark,
    mirror: Mirror,
    feed: Box<dyn Feed>,
    /// The segments that have rows of later cuts. They are at most what the groups keep for an archive.
    unfinished: VecDeque<Segment>,
}

impl State {
    /// Applies the rows from the mark's cut up to this one.
    fn advance(&mut self, segment: Segment, cut: u64) -> Result<(), CliError> {
        self.mark.link = segment.link.clone();
        self.unfinished.push_back(segment);
        if cut <= self.mark.cut {
            return Ok(());
        }

        for segment in std::mem::take(&mut self.unfinished) {
            let changes = segment.changes(&(self.mark.cut..cut))?;
            changes.rows.iter().try_for_each(|(row, item)| self.feed.apply(&self.mirror, row, item))?;
            self.unfinished.extend(changes.has_later.then_some(segment));
        }
        self.mark.cut = cut;
        Ok(())
    }

    fn end_cut(&mut self, at_ms: u64, output: &mut dyn Write) -> Result<(), CliError> {
        self.feed.print_changes(&self.mirror, output)?;
        writeln!(output, r#"{{"mark":"{}","at":"{}"}}"#, self.mark, time(at_ms))
            .map_err(CliError::writing)?;
        output.flush().map_err(CliError::writing)
    }
}

struct Stream<'a> {
    root: &'a Place,
    archive: Archive,
    part: Part<'a>,
    only: &'a [String],
}

pub(super) async fn follow(
    root: &Place,
    only: &[String],
    after: Option<&str>,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let wrong_mark =
        || CliError::Usage("--after takes the \"mark\" of a line that --follow has printed".to_owned());
    let after = after.map(|text| Mark::parse(text).ok_or_else(wrong_mark)).transpose()?;

    let archive = Archive::require(root)?;
    let (part, others) = Part::split(only, std::slice::from_ref(&archive.head.module))?;
    let part = part.filter(|_| others.is_none_or(|others| others.is_empty())).ok_or_else(|| {
        CliError::Usage("--follow prints only entities, and needs the program that has them".to_owned())
    })?;
    part.select(false)?;

    let mut stream = Stream { root, archive, part, only };
    stream.wait_for_base().await?;
    let mut state = match after {
        Some(mark) => unless_lost(stream.resume(&mark))?,
        None => None,
    };

    loop {
        state = Some(match state {
            Some(state) => state,
            None => stream.reset(output).await?,
        });
        if let Some(known) = &mut state
            && !stream.print_new_cuts(known, output)?
        {
            state = None;
        }

        tokio::time::sleep(stream.archive.poll_interval()).await;
        stream.archive.refresh()?;
    }
}

/// `None` if the archive no longer has what the receiver needs next.
fn unless_lost<T>(result: Result<T, CliError>) -> Result<Option<T>, CliError> {
    match result {
        Err(error) if !is_unavailable(&error) => {
            warn(&format!("beginning again with all keys: {error}"));
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl Stream<'_> {
    fn view(&self) -> String {
        let parts = serde_json::json!([
            self.archive.head.id,
            (self.part.rules.entities)(),
            BTreeSet::from_iter(self.only)
        ]);
        sha256(parts.to_string().as_bytes())[..16].to_owned()
    }

    async fn wait_for_base(&mut self) -> Result<(), CliError> {
        let mut progress = Progress::new();
        while self.archive.head.span.bases.is_empty() {
            progress.show(|| "waiting for the archive's full backup".to_owned());
            tokio::time::sleep(self.archive.poll_interval()).await;
            self.archive.refresh()?;
        }
        Ok(())
    }

    /// The span in which the archive goes on from a mark.
    fn span_of(&self, mark: &Mark) -> Result<&Span, CliError> {
        let span = &self.archive.head.span;
        let why = if mark.view != self.view() {
            "the mark is of another archive, of other versions of the entities, or of another --only"
        } else if mark.span != span.number {
            "the archive has a gap"
        } else if span.bases.first().is_none_or(|oldest| oldest.segment > mark.link.next_segment) {
            "the archive no longer has the next changes"
        } else if !self.archive.continues(&mark.link)? {
            "the archive was put back from an older copy"
        } else {
            return Ok(span);
        };
        Err(CliError::Failed(why.to_owned()))
    }

    fn resume(&self, mark: &Mark) -> Result<State, CliError> {
        let span = self.span_of(mark)?;
        let base =
            span.bases.iter().rfind(|base| base.cut <= mark.cut && base.segment <= mark.link.next_segment);
        let (base, last) = base
            .zip(span.last())
            .ok_or_else(|| CliError::Failed("the archive no longer has the state of the mark".to_owned()))?;
        let point = Point { base: base.clone(), end_segment: mark.link.next_segment, cut: mark.cut, ..last };

        let mut state = self.restore(&point, mark.link.clone())?;
        state.feed.print_changes(&state.mirror, &mut std::io::sink())?;
        Ok(state)
    }

    async fn reset(&mut self, output: &mut dyn Write) -> Result<State, CliError> {
        self.wait_for_base().await?;
        let head = &self.archive.head;
        let (point, link) = head.span.last().zip(head.last_link.clone()).ok_or_else(|| {
            self.root.unusable("its service is of an earlier release; restart that with this program")
        })?;
        let mut state = self.restore(&point, link)?;

        writeln!(output, r#"{{"reset":true}}"#).map_err(CliError::writing)?;
        state.feed.print_all(&state.mirror, output)?;
        state.end_cut(point.at_ms, output)?;
        Ok(state)
    }

    fn restore(&self, point: &Point, link: Link) -> Result<State, CliError> {
        let directory = Directory::open(self.root)?;
        let module = &self.archive.head.module;
        let base = self.archive.intact_base(&directory, point)?;
        let manifest = base.manifest(&directory)?;
        directory.verify(&manifest, |name| name == module, &mut Progress::new())?;

        // A reset by the wrong program would empty the receiver.
        let known = (self.part.rules.entities)();
        if !manifest.entities.is_empty() && !manifest.entities.keys().any(|name| known.contains_key(name)) {
            return Err(self
                .root
                .unusable("this program has none of its entities; use the cluster's program"));
        }

        let mut state = State {
            mark: Mark { span: point.span, cut: 0, link, view: self.view() },
            mirror: Mirror::new()?,
            feed: (self.part.rules.feed)(self.part.select(false)?),
            unfinished: VecDeque::new(),
        };
        let mut items = directory.items(&[manifest], module, &[])?;
        while let Some((row, copies)) = items.next()? {
            copies.iter().try_for_each(|item| state.feed.apply(&state.mirror, &row, item))?;
        }

        for segment in self.archive.segments(base.segment..point.end_segment) {
            let segment = segment?;
            let cut = segment.reach.cut.min(point.cut);
            state.advance(segment, cut)?;
        }
        state.mark.cut = point.cut;
        Ok(state)
    }

    /// Returns whether the archive goes on from this state.
    fn print_new_cuts(&self, state: &mut State, output: &mut dyn Write) -> Result<bool, CliError> {
        if self.archive.is_changing_hands {
            return Ok(true);
        }
        let Some(span) = unless_lost(self.span_of(&state.mark))? else { return Ok(false) };

        for segment in self.archive.segments(state.mark.link.next_segment..span.next_segment) {
            let Some(segment) = unless_lost(segment)? else { return Ok(false) };
            let reach = segment.reach;
            let is_new_cut = reach.cut > state.mark.cut;

            state.advance(segment, reach.cut)?;
            if is_new_cut {
                state.end_cut(reach.until_ms, output)?;
            }
        }
        Ok(true)
    }
}
