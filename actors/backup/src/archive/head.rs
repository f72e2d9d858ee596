//! What an archive has, which times that covers, and what has expired. These rules do no I/O.

use super::super::files::Manifest;
use super::super::times::time;
use super::clock::{Jump, Reading, Stamp, TOLERANCE_MS};
use ringwork_cluster::context::archive::ArchivePosition;
use ringwork_replication::archive::{Cursor, StepOutcome};
use ringwork_server::operate::backup::protocol::ArchiveCursor;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// A longer time between two steps is an outage, or a clock that has jumped during a restart.
const OUTAGE_MIN_MS: u64 = 300_000;
/// An outage counts for the retention only after the service has run for so long.
const OUTAGE_TRUSTED_AFTER: Duration = Duration::from_secs(3600);

/// The modules that merge normally lag by less than the interval and this time.
const USUAL_LAG_MS_MAX: u64 = 10_000;
const FORMER_CLUSTERS_MAX: usize = 100;

/// The outages that could still turn out to be a wrong clock.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Outages {
    length_ms: u64,
    ended_ms: u64,
}

/// The fields with defaults are missing in the archives of release 0.2.0.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) id: String,
    pub(crate) cluster: String,
    /// The module that does not merge. It is empty if the cluster has none.
    pub(crate) module: String,
    pub(crate) begun_ms: u64,
    /// Where the nodes go on; `None` before the first step of a span.
    pub(crate) cursor: Option<ArchiveCursor>,
    /// When the cut was asked for that is being read.
    pub(crate) asked_ms: u64,
    /// Those that have ended with a gap, and the one that grows.
    pub(crate) earlier: Vec<Span>,
    pub(crate) span: Span,

    /// The end of the chain of segments.
    pub(crate) last_link: Option<Link>,
    #[serde(default)]
    pub(crate) writers: Vec<Writer>,
    #[serde(default)]
    pub(crate) jumps: Vec<Jump>,
    #[serde(default)]
    pub(crate) outages: Outages,
    /// The highest number that a backup has got. None is used twice.
    #[serde(default)]
    pub(crate) last_backup: u32,
    /// An operator has asked for a full backup with this number at least.
    #[serde(default)]
    pub(crate) wanted_backup: u32,
    pub(crate) interval_ms: Option<u64>,
    /// The hosts and ports of the nodes that the service asks.
    #[serde(default)]
    pub(crate) sources: Vec<String>,
    /// The last segment that has the users, settings and definitions.
    pub(crate) metadata_segment: Option<u64>,
    /// Where the modules that merge go on.
    #[serde(default)]
    pub(crate) items_cursor: Cursor,
    /// Identifies the last restore of the cluster that the service knows of.
    pub(crate) restored_ms: Option<u64>,
    /// The clusters that have written the archive before this one, which was restored from it.
    #[serde(default)]
    pub(crate) former_clusters: Vec<String>,
    /// The cluster no longer has `module`. Earlier spans still need its name.
    #[serde(default)]
    pub(crate) is_module_gone: bool,
}

/// How much a span has of the modules that merge, and of the metadata.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Merging {
    /// Those that some node ran at the last step.
    pub(crate) modules: BTreeSet<String>,
    /// How often changes were lost. Only a base that began afterwards has them.
    pub(crate) losses: u64,
    pub(crate) known: Known,
}

/// The times before which an archive has all acknowledged changes.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Known {
    pub(crate) items_ms: u64,
    pub(crate) metadata_ms: u64,
}

/// Identifies a history: the checksum of a segment covers that of the segment before it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(crate) next_segment: u64,
    pub(crate) checksum: String,
}

/// One run of the service. It writes each number once, so its name ties a segment to the head without the whole chain.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Writer {
    pub(crate) name: String,
    pub(crate) first_segment: u64,
    pub(crate) is_in_file_names: bool,
}

/// A time in which the archive has received all changes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) number: u64,
    pub(crate) bases: Vec<Base>,
    pub(crate) next_segment: u64,
    pub(crate) reach: Reach,
    /// The source was closed before the last cut.
    pub(crate) is_final: bool,
    #[serde(default)]
    pub(crate) merging: Merging,
}

/// The last complete cut. It has every call that ended before `until_ms`, and none that began after `ended_ms`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Reach {
    pub(crate) cut: u64,
    pub(crate) until_ms: u64,
    pub(crate) ended_ms: u64,
    /// When the step before has ended. One without changes has no segment.
    pub(crate) since_ms: Option<u64>,
    /// What the service's own clock has shown at `ended_ms`, if that was another time.
    pub(crate) disputed_ms: Option<u64>,
    #[serde(default)]
    pub(crate) period: u32,
}

/// With the segments from `segment` on, the backup gives each cut from `cut` on.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) backup: u32,
    pub(crate) sha256: String,
    pub(crate) segment: u64,
    pub(crate) cut: u64,
    pub(crate) from_ms: u64,
    #[serde(default)]
    pub(crate) period: u32,
    /// The history that the backup belongs to.
    pub(crate) link: Option<Link>,
    /// What the service has found. A restore reads the files itself, because somebody may have put them back.
    #[serde(default)]
    pub(crate) damage: Damage,
    /// [`Merging::losses`] when it began. `None` if the segments do not continue all its modules that merge.
    pub(crate) losses: Option<u64>,
    /// Those of the backup, and those that have run while it was the newest base.
    #[serde(default)]
    pub(crate) modules: BTreeSet<String>,
}

/// What is wrong with a base, or with the segments up to the next one.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Damage {
    pub(crate) in_backup: bool,
    pub(crate) in_segments: Option<Break>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Break {
    pub(crate) segment: u64,
    pub(crate) intact_until: Stamp,
}

/// One state that an archive has.
pub(crate) struct Point {
    pub(crate) span: u64,
    pub(crate) base: Base,
    pub(crate) end_segment: u64,
    pub(crate) cut: u64,
    pub(crate) at_ms: u64,
    /// Whether the operator has named that time.
    pub(crate) is_chosen: bool,
    pub(crate) is_final: bool,
    /// The segment with the metadata of that time, as far as [`super::Archive::point`] has found it.
    pub(crate) metadata_segment: Option<u64>,
    /// The items of the modules that merge were read before that time in the segments below this one.
    pub(crate) items_end_segment: u64,
    /// These times are much earlier than `at_ms` if the service was down then, or changes were lost.
    pub(crate) known: Known,
}

impl Reach {
    pub(crate) fn until(self) -> Stamp {
        Stamp { period: self.period, ms: self.until_ms }
    }

    pub(crate) fn ended(self) -> Stamp {
        Stamp { period: self.period, ms: self.ended_ms }
    }
}

impl Base {
    pub(crate) fn from(&self) -> Stamp {
        Stamp { period: self.period, ms: self.from_ms }
    }

    pub(crate) fn is_intact(&self) -> bool {
        self.damage == Damage::default()
    }
}

impl Span {
    /// Its newest state; `None` before its first base.
    pub(crate) fn last(&self) -> Option<Point> {
        Some(Point {
            span: self.number,
            base: self.bases.last()?.clone(),
            end_segment: self.next_segment,
            cut: self.reach.cut,
            at_ms: self.reach.until_ms,
            is_chosen: false,
            is_final: self.is_final,
            metadata_segment: None,
            items_end_segment: self.next_segment,
            known: self.merging.known,
        })
    }

    /// Whether the newest base and the segments since lack no change of the modules that merge.
    pub(crate) fn follows_items(&self) -> bool {
        self.bases.last().is_some_and(|base| base.losses == Some(self.merging.losses))
    }

    /// A module that was switched off during a backup may have had data, which no change will bring.
    fn note_modules(&mut self) {
        if let Some(base) =
            self.bases.last_mut().filter(|base| !self.merging.modules.is_subset(&base.modules))
        {
            base.modules.extend(self.merging.modules.iter().cloned());
            base.losses = None;
        }
    }

    /// The first and the last time of each stretch without known damage.
    fn intact_stretches(&self) -> Vec<[Stamp; 2]> {
        let mut stretches = Vec::new();
        let mut first = None;
        for base in &self.bases {
            first = first.or((!base.damage.in_backup).then(|| base.from()));
            if let Some(broken) = base.damage.in_segments {
                stretches.extend(first.take().map(|first| [first, broken.intact_until]));
            }
        }

        stretches.extend(first.map(|first| [first, self.reach.until()]));
        stretches.retain(|ends| ends.is_sorted());
        stretches
    }
}

impl Head {
    /// The module that does not merge, if the cluster has one now.
    pub(crate) fn followed_module(&self) -> Option<&str> {
        Some(self.module.as_str()).filter(|module| !module.is_empty() && !self.is_module_gone)
    }

    pub(crate) fn spans(&self) -> impl DoubleEndedIterator<Item = &Span> {
        self.earlier.iter().chain([&self.span])
    }

    pub(crate) fn bases(&self) -> impl DoubleEndedIterator<Item = &Base> {
        self.spans().flat_map(|span| &span.bases)
    }

    pub(crate) fn base_mut(&mut self, backup: u32) -> Option<&mut Base> {
        let spans = self.earlier.iter_mut().chain([&mut self.span]);
        spans.flat_map(|span| &mut span.bases).find(|base| base.backup == backup)
    }

    /// The segments from a base up to the next one.
    pub(crate) fn segments_of(&self, base: &Base) -> Range<u64> {
        let end = self.spans().find_map(|span| {
            let position = span.bases.iter().position(|other| other.backup == base.backup)?;
            Some(span.bases.get(position + 1).map_or(span.next_segment, |next| next.segment))
        });
        base.segment..end.unwrap_or(base.segment)
    }

    pub(crate) fn writer_of(&self, segment: u64) -> Option<&Writer> {
        self.writers[..self.writers.partition_point(|writer| writer.first_segment <= segment)].last()
    }

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms.unwrap_or(1000))
    }

    /// The time of the last step.
    pub(crate) fn now(&self) -> Stamp {
        Stamp { period: self.jumps.last().map_or(0, |jump| jump.to.period), ms: self.asked_ms }
    }

    /// Records a step. Returns the jump of the clocks, if there was one.
    pub(crate) fn advance(&mut self, cursor: ArchiveCursor, reading: &Reading) -> Option<Jump> {
        let before = self.now();
        let has_jumped = reading.has_jumped || reading.asked_ms + TOLERANCE_MS < before.ms;
        let jump = has_jumped.then_some(Jump {
            from_ms: before.ms,
            to: Stamp { period: before.period + 1, ms: reading.ended_ms },
        });
        if let Some(jump) = jump {
            let Known { items_ms, metadata_ms } = &mut self.span.merging.known;
            *items_ms = jump.earliest_of(*items_ms);
            *metadata_ms = jump.earliest_of(*metadata_ms);
            self.jumps.push(jump);
        }

        // A cut that takes several steps has the time of its first one.
        let begins_cut = self.cursor.as_ref().is_none_or(|cursor| cursor.goal.is_none());
        if has_jumped {
            self.asked_ms = reading.asked_ms;
        } else if begins_cut {
            self.asked_ms = reading.asked_ms.max(before.ms);
        }

        let passed_ms = self.asked_ms.saturating_sub(before.ms);
        if !has_jumped && passed_ms >= OUTAGE_MIN_MS {
            self.outages = Outages { length_ms: self.outages.length_ms + passed_ms, ended_ms: self.asked_ms };
        }

        let is_complete = cursor.goal.is_none();
        if is_complete {
            let ended_ms = reading.ended_ms.max(self.asked_ms);
            self.span.reach = Reach {
                cut: cursor.complete_cut,
                until_ms: self.asked_ms,
                ended_ms,
                disputed_ms: reading.disputed_ms,
                since_ms: Some(self.span.reach.ended_ms),
                period: self.now().period,
            };
        }
        self.span.is_final = is_complete && cursor.is_final;
        self.cursor = Some(cursor);
        jump
    }

    /// Records a step of the modules that merge, which has begun at this time.
    pub(crate) fn advance_items(&mut self, outcome: StepOutcome, asked_ms: u64) {
        self.span.merging.losses += u64::from(outcome.loss.is_some());
        self.span.merging.modules = outcome.modules;
        self.span.note_modules();

        if outcome.is_complete && self.span.follows_items() {
            self.span.merging.known.items_ms = asked_ms;
        }
        self.items_cursor = outcome.cursor;
    }

    pub(crate) fn position(&self) -> ArchivePosition {
        ArchivePosition { archive: self.id.clone(), segment: self.span.next_segment, step_ms: self.asked_ms }
    }

    /// Whether a cluster writes this archive, or has done so.
    pub(crate) fn is_of(&self, cluster: &str) -> bool {
        self.cluster == cluster || self.former_clusters.iter().any(|former| former == cluster)
    }

    /// Lets a cluster continue that was restored from this archive. The earlier times can still be restored.
    pub(crate) fn pass_to(&mut self, cluster: String, restored_ms: Option<u64>) {
        self.former_clusters.push(std::mem::replace(&mut self.cluster, cluster));
        self.former_clusters.drain(..self.former_clusters.len().saturating_sub(FORMER_CLUSTERS_MAX));
        self.items_cursor = Cursor::default();
        self.restored_ms = restored_ms;
        self.add_gap();
    }

    /// Ends the span, because the cluster no longer has its next changes.
    pub(crate) fn add_gap(&mut self) {
        let next =
            Span { number: self.span.number + 1, next_segment: self.span.next_segment, ..Span::default() };
        let ended = std::mem::replace(&mut self.span, next);

        self.earlier.extend(Some(ended).filter(|span| !span.bases.is_empty()));
        self.cursor = None;
        self.metadata_segment = None;
    }

    /// Adds a backup that began before `segment` and after so many losses, and ended before the last step.
    pub(crate) fn add_base(&mut self, manifest: &Manifest, segment: u64, losses: u64) {
        let Span { bases, reach, .. } = &mut self.span;
        let in_segments =
            bases.last_mut().and_then(|last| last.damage.in_segments.take_if(|it| it.segment >= segment));

        bases.push(Base {
            backup: manifest.number,
            sha256: manifest.sha256(),
            segment,
            cut: reach.cut,
            from_ms: reach.ended_ms,
            period: reach.period,
            link: self.last_link.clone(),
            damage: Damage { in_backup: false, in_segments },
            losses: Some(losses),
            modules: manifest.modules.keys().cloned().collect(),
        });
        self.span.note_modules();
    }

    /// Splits a stretch where the clocks have jumped.
    fn periods_of(&self, [mut first, last]: [Stamp; 2]) -> Vec<[Stamp; 2]> {
        let mut pieces = Vec::new();
        for jump in &self.jumps {
            if first.period < jump.to.period && jump.to.period <= last.period {
                pieces.push([first, Stamp { ms: jump.from_ms, ..first }]);
                first = jump.to;
            }
        }
        pieces.push([first, last]);
        pieces
    }

    /// The start of a base, such that clocks which were ahead then do not make it seem later than it was.
    pub(crate) fn earliest_start_ms(&self, base: &Base, begun_ms: u64) -> u64 {
        let has_jumped_meanwhile = begun_ms > base.from_ms + TOLERANCE_MS;
        let period = base.period.saturating_sub(u32::from(has_jumped_meanwhile));
        let later_jumps = self.jumps.iter().filter(|jump| jump.to.period > period);
        later_jumps.fold(begun_ms, |ms, jump| jump.earliest_of(ms))
    }

    /// The places in the history at which the clocks have shown a time.
    pub(crate) fn stamps_of(&self, ms: u64) -> Vec<Stamp> {
        let spans = self.spans().filter_map(|span| Some([span.bases.first()?.from(), span.reach.until()]));
        let pieces = spans.flat_map(|ends| self.periods_of(ends));
        pieces
            .filter(|[first, last]| (first.ms..=last.ms).contains(&ms))
            .map(|[first, _]| Stamp { ms, ..first })
            .collect()
    }

    /// The last time that can be restored. The lag counts from there.
    pub(crate) fn restorable_until_ms(&self) -> u64 {
        self.spans().flat_map(Span::intact_stretches).next_back().map_or(self.begun_ms, |[_, last]| last.ms)
    }

    /// The same for the modules that merge.
    pub(crate) fn items_until_ms(&self) -> u64 {
        let newest_known_ms = self.spans().rev().map(|span| span.merging.known.items_ms).find(|ms| *ms > 0);
        newest_known_ms.unwrap_or(self.begun_ms).min(self.restorable_until_ms())
    }

    /// Whether modules that are complete until `known_ms` lack more at `at_ms` than a working archive does.
    pub(crate) fn is_far_behind(&self, known_ms: u64, at_ms: u64) -> bool {
        at_ms.saturating_sub(known_ms) > self.interval().as_millis() as u64 + USUAL_LAG_MS_MAX
    }

    /// The first and the last second of each stretch that can be restored.
    pub(crate) fn covered(&self) -> Vec<[String; 2]> {
        let pieces = self.spans().flat_map(Span::intact_stretches).flat_map(|ends| self.periods_of(ends));
        let seconds = pieces.map(|[first, last]| [first.ms.next_multiple_of(1000), last.ms]);
        seconds.filter(|ends| ends.is_sorted()).map(|ends| ends.map(time)).collect()
    }

    pub(crate) fn describe(&self) -> String {
        match Vec::from_iter(self.covered().iter().map(|ends| ends.join(" to "))).join(", and after a gap ") {
            spans if spans.is_empty() => "the archive covers no time yet".to_owned(),
            spans => format!("the archive covers {spans}{}", self.describe_items().unwrap_or_default()),
        }
    }

    fn describe_items(&self) -> Option<String> {
        let span = self.spans().rfind(|span| !span.bases.is_empty())?;
        let Merging { modules, known, .. } = &span.merging;
        let known_ms = known.items_ms.max(span.bases.first()?.from_ms);

        let names = Vec::from_iter(modules.iter().map(String::as_str)).join(", ");
        (!modules.is_empty() && self.is_far_behind(known_ms, span.reach.until_ms))
            .then(|| format!(", but may lack writes to {names} since {}", time(known_ms)))
    }

    /// The time that has passed since then, without the jumps of the clocks.
    pub(crate) fn time_since(&self, then: Stamp) -> Duration {
        let pieces = self.periods_of([then, self.now()]);
        Duration::from_millis(pieces.iter().map(|[first, last]| last.ms.saturating_sub(first.ms)).sum())
    }

    /// Forgets what is not needed to restore the last `keep`. The newest intact base stays, however old it is. Returns
    /// whether files can be removed.
    pub(crate) fn expire(&mut self, keep: Duration) -> bool {
        if Duration::from_millis(self.asked_ms.abs_diff(self.outages.ended_ms))
            >= OUTAGE_TRUSTED_AFTER.min(keep)
        {
            self.outages = Outages::default();
        }
        let keep = keep.saturating_add(Duration::from_millis(self.outages.length_ms));

        // A jump while the service was down looks like time that has passed, so the present clock must agree.
        let before = self.clone();
        let is_expired = |then: Stamp| {
            before.time_since(then).min(Duration::from_millis(before.asked_ms.saturating_sub(then.ms)))
                >= keep
        };

        if self.span.bases.iter().any(Base::is_intact) {
            self.earlier.retain(|span| !is_expired(span.reach.until()));
        }
        for Span { bases, .. } in self.earlier.iter_mut().chain([&mut self.span]) {
            bases.drain(
                ..bases.iter().rposition(|base| base.is_intact() && is_expired(base.from())).unwrap_or(0),
            );
        }

        let Some(oldest) = self.bases().next().cloned() else { return false };
        self.jumps.retain(|jump| jump.to.period >= oldest.period);
        self.writers.drain(
            ..self.writers.iter().rposition(|writer| writer.first_segment <= oldest.segment).unwrap_or(0),
        );
        self.bases().count() < before.bases().count()
    }
}
