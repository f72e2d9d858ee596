//! Finds the state that `--number` or `--at` chooses.

use super::super::catalog::Catalog;
use super::super::files::{Directory, Manifest};
use super::super::storage::{Place, is_unavailable};
use super::super::times::{parse_time, time};
use super::super::warn;
use super::clock::{Stamp, TOLERANCE_MS};
use super::{Archive, Base, Point, Reach, Span};
use ringwork_server::command::client::CliError;
use ringwork_server::command::progress::Progress;

impl Archive {
    fn uncovered(&self) -> CliError {
        CliError::Failed(format!("that time cannot be restored: {}", self.head.describe()))
    }

    fn stamp_of(&self, at_ms: u64) -> Result<Stamp, CliError> {
        let twice =
            format!("the cluster's clocks were set back, and have shown {} more than once", time(at_ms));
        match self.head.stamps_of(at_ms)[..] {
            [] => Err(self.uncovered()),
            [only] => Ok(only),
            [.., last] if last.period == self.head.now().period => {
                warn(&format!("{twice}; taking the last time, by the clocks as they are now"));
                Ok(last)
            }
            _ => Err(CliError::Failed(format!("{twice}. Choose another time: {}", self.head.describe()))),
        }
    }

    /// The state at a time, or the newest one. The segments that it needs are checked.
    pub(crate) fn point(&self, directory: &Directory, at_ms: Option<u64>) -> Result<Point, CliError> {
        let at = at_ms.map(|at_ms| self.stamp_of(at_ms)).transpose()?;
        let within = |span: &Span| {
            let Some(at) = at else { return span.last() };
            let base = span.bases.iter().rfind(|base| (base.from()..=span.reach.until()).contains(&at))?;
            Some(Point { base: base.clone(), at_ms: at.ms, is_chosen: true, is_final: false, ..span.last()? })
        };
        let mut point = self.head.spans().rev().find_map(within).ok_or_else(|| self.uncovered())?;

        // The cut of the last step that has ended before the chosen time.
        let mut earlier_cut = point.base.cut;
        let known_at_end = point.known;
        point.items_end_segment = point.base.segment;
        for segment in self.segments(point.base.segment..point.end_segment) {
            let segment = segment.map_err(|error| self.with_advice(directory, &point, error))?;
            let reach = segment.reach;
            let items_read = Stamp { ms: reach.ended_ms.max(segment.uncut_ms.unwrap_or(0)), ..reach.ended() };
            if at.is_none_or(|at| items_read <= at) {
                point.metadata_segment = segment.metadata_segment;
                point.items_end_segment = segment.number + 1;
                point.known = segment.known_before;
            } else if segment.number == point.items_end_segment {
                point.known = segment.known_before;
            }
            let Some(at) = at else { continue };

            if reach.ended() <= at {
                earlier_cut = earlier_cut.max(reach.cut);
            }
            if reach.until() >= at && reach.cut >= point.base.cut {
                if let Some(other) = reach.disputed_ms.map(time) {
                    warn(&format!(
                        "--at goes by the cluster's clock, which had {} when the archive's machine had {other}",
                        time(reach.ended_ms)
                    ));
                }
                return Ok(Point {
                    cut: self.cut_within_step(earlier_cut, reach, at)?,
                    end_segment: segment.number + 1,
                    ..point
                });
            }
        }

        // No later segment tells what the archive knew after the last one.
        if point.items_end_segment == point.end_segment {
            point.known = known_at_end;
        }
        Ok(Point { cut: at.map_or(point.cut, |at| at.ms.max(earlier_cut).min(point.cut)), ..point })
    }

    /// Cuts are about the time in milliseconds. But they follow the fastest clock of any node, and never go back. While
    /// they are ahead, only the archive's own steps tell the time.
    fn cut_within_step(&self, earlier_cut: u64, step: Reach, at: Stamp) -> Result<u64, CliError> {
        if step.period > at.period || step.ended() <= at {
            return Ok(earlier_cut);
        }

        let usual_skew_ms = if self.head.jumps.is_empty() { TOLERANCE_MS } else { 0 };
        let are_cuts_ahead = earlier_cut > at.ms + usual_skew_ms;
        let is_far = |since_ms: &u64| at.ms >= since_ms + 1000 && step.until_ms > since_ms + 1500;
        match step.since_ms.filter(is_far) {
            Some(since_ms) if are_cuts_ahead => Err(CliError::Failed(format!(
                "a node's clock was ahead, and the archive has no step at that time; choose {} or {}",
                time(since_ms.next_multiple_of(1000)),
                time(step.ended_ms.next_multiple_of(1000))
            ))),
            _ => Ok(at.ms.max(earlier_cut).min(step.cut)),
        }
    }

    /// A copy of a running archive often lacks the last segments that its head names.
    fn with_advice(&self, directory: &Directory, point: &Point, error: CliError) -> CliError {
        if is_unavailable(&error) {
            return error;
        }
        CliError::Failed(match self.last_intact_second(directory, &point.base) {
            Ok(Some(second)) => {
                format!("{error}. To take the last intact second before that, add --at {second}")
            }
            _ => format!("{error}. Choose another time with --at, or a full backup with --number"),
        })
    }

    /// The base of a point, or an earlier one if that is damaged. The oldest one is left to its reader to check.
    pub(crate) fn intact_base(&self, directory: &Directory, point: &Point) -> Result<Base, CliError> {
        let bases = self.head.spans().filter(|span| span.number == point.span).flat_map(|span| &span.bases);

        let mut chosen = &point.base;
        for earlier in bases.rev().filter(|base| base.backup < point.base.backup) {
            match chosen
                .manifest(directory)
                .and_then(|it| directory.verify(&it, |_| true, &mut Progress::new()))
            {
                Ok(()) => break,
                Err(error) if is_unavailable(&error) => return Err(error),
                Err(error) => warn(&format!("beginning with backup {} instead: {error}", earlier.backup)),
            }
            chosen = earlier;
        }
        Ok(chosen.clone())
    }
}

/// What `--number` or `--at` chooses. Without them it is the newest state.
pub(crate) struct Chosen {
    pub(crate) directory: Directory,
    pub(crate) manifest: Manifest,
    /// With the changes since that backup.
    pub(crate) later: Option<(Archive, Point)>,
}

impl Chosen {
    pub(crate) fn of(root: &Place, number: Option<u32>, at_ms: Option<u64>) -> Result<Self, CliError> {
        let directory = Directory::open(root)?;
        let archive = match (number, at_ms) {
            (Some(_), _) => None,
            (None, Some(_)) => Some(Archive::require(root)?),
            (None, None) => Archive::open(root)?,
        };
        let Some(archive) = archive else {
            let manifest = match number {
                Some(number) => directory.finished(number)?,
                None => Catalog::read(&directory)?.newest(&directory)?,
            };
            return Ok(Self { manifest, directory, later: None });
        };

        let mut point = archive.point(&directory, at_ms)?;
        let mut base = archive.intact_base(&directory, &point)?;
        base.modules.extend(point.base.modules.iter().cloned());
        if base.losses != point.base.losses {
            // The segments since this earlier base lack some changes.
            point.known.items_ms = 0;
        }
        point.base = base;
        Ok(Self { manifest: point.base.manifest(&directory)?, directory, later: Some((archive, point)) })
    }

    /// A module that was switched on after the full backup is only in the segments.
    pub(crate) fn modules(&self) -> Vec<String> {
        let mut modules =
            self.later.as_ref().map(|(_, point)| point.base.modules.clone()).unwrap_or_default();
        modules.extend(self.manifest.modules.keys().cloned());
        Vec::from_iter(modules)
    }

    /// The time of the state for which an archive has `known_ms`. The backup has all that is older than its start.
    fn time_of(&self, known_ms: impl Fn(&Point) -> u64) -> String {
        let Some((archive, point)) = &self.later else { return self.manifest.begun.clone() };
        let archived_ms = if point.is_chosen { known_ms(point).min(point.at_ms) } else { known_ms(point) };

        let begun_ms = parse_time(&self.manifest.begun).unwrap_or(0);
        time(archived_ms.max(archive.head.earliest_start_ms(&point.base, begun_ms)))
    }

    /// The time until which all changes of users, settings and definitions are known.
    pub(crate) fn time_of_metadata(&self) -> String {
        self.time_of(|point| point.known.metadata_ms)
    }

    /// The same for the modules that merge. Their items need their definitions.
    pub(crate) fn time_of_items(&self) -> String {
        self.time_of(|point| point.known.items_ms.min(point.known.metadata_ms))
    }

    /// The backup as the cluster notes it, to tell a later state from an earlier one.
    pub(crate) fn as_backup(&self) -> Manifest {
        Manifest { begun: self.time_of_metadata(), ..self.manifest.clone() }
    }

    /// Says so if an archive lacks the beginning of these modules, which merge, or ends long before the chosen time.
    pub(crate) fn lack_of_items(&self, modules: &[&str]) -> Option<String> {
        let (archive, point) = self.later.as_ref().filter(|_| !modules.is_empty())?;
        let (saved, unsaved): (Vec<_>, Vec<_>) =
            modules.iter().copied().partition(|module| self.manifest.modules.contains_key(*module));
        let beginning = (!unsaved.is_empty()).then(|| {
            let number = self.manifest.number;
            format!(
                "backup {number} was taken without {}, so the archive has only later changes of that",
                unsaved.join(", ")
            )
        });

        let known = self.time_of_items();
        let is_behind =
            !saved.is_empty() && archive.head.is_far_behind(parse_time(&known).unwrap_or(0), point.at_ms);
        let end = is_behind.then(|| {
            format!(
                "the archive has all changes of {} only until {known}; it may lack writes and deletions since then",
                saved.join(", ")
            )
        });
        beginning.into_iter().chain(end).reduce(|one, other| format!("{one}; {other}"))
    }
}
