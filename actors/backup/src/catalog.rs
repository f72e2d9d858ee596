//! What a place has, by cluster and time. It reads only manifests and the archive's head. `backup --list` prints it,
//! and a restore takes its newest backup from it.

use super::archive::Archive;
use super::files::{Directory, Manifest};
use super::storage::{Place, is_outage, is_unavailable};
use super::{describe, summary, warn};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{CliError, json_line, printable, write_line};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Write;

const READ_AT_A_TIME: usize = 16;
/// A listing of a place without backups looks at so many entries below it.
const FOLDERS_MAX: usize = 200;

/// A finished backup, without the long list of its parts.
struct Finished {
    number: u32,
    description: String,
    summary: Value,
    /// Whether the manifests of all backups that it needs are there.
    has_bases: bool,
}

#[derive(Default)]
pub(super) struct Catalog {
    /// In the order of their numbers.
    by_cluster: BTreeMap<String, Vec<Finished>>,
    unfinished: Vec<u32>,
    unreadable: Vec<(u32, CliError)>,
}

impl Catalog {
    pub(super) fn read(directory: &Directory) -> Result<Self, CliError> {
        let mut catalog = Self::default();
        let mut restorable_checksums = BTreeSet::new();

        for numbers in directory.numbers()?.chunks(READ_AT_A_TIME) {
            for (&number, manifest) in numbers.iter().zip(directory.manifests(numbers)) {
                let manifest = match manifest {
                    Err(error) if !is_unavailable(&error) => directory.manifest_if_begun(number),
                    read => read.map(Some),
                };
                match manifest {
                    Ok(Some(manifest)) if manifest.is_finished => {
                        catalog.add(&manifest, &mut restorable_checksums)
                    }
                    Ok(Some(_)) => catalog.unfinished.push(number),
                    Ok(None) => {}
                    Err(error) if is_outage(&error) => return Err(error),
                    Err(error) => catalog.unreadable.push((number, error)),
                }
            }
        }
        Ok(catalog)
    }

    fn add(&mut self, manifest: &Manifest, restorable_checksums: &mut BTreeSet<String>) {
        let has_bases = manifest.base_sha256.as_ref().is_none_or(|base| restorable_checksums.contains(base));
        restorable_checksums.extend(has_bases.then(|| manifest.sha256()));

        self.by_cluster.entry(manifest.cluster.clone()).or_default().push(Finished {
            number: manifest.number,
            description: describe(manifest),
            summary: summary(manifest),
            has_bases,
        });
    }

    /// The last backup that is finished. If several clusters have written here, only the operator knows which is meant.
    pub(super) fn newest(mut self, directory: &Directory) -> Result<Manifest, CliError> {
        let last_of_each =
            Vec::from_iter(self.by_cluster.iter().filter_map(|(cluster, all)| Some((cluster, all.last()?))));
        let newest = last_of_each.iter().map(|(_, last)| last.number).max();

        match self.unreadable.pop() {
            Some((number, error)) if Some(number) > newest => return Err(error),
            Some((number, error)) => {
                warn(&format!("it is unknown whose the earlier backup {number} is: {error}"))
            }
            None => {}
        }
        if last_of_each.len() > 1 {
            let lines =
                last_of_each.iter().map(|(cluster, last)| format!("cluster {cluster}: {}", last.description));
            return Err(CliError::Failed(format!(
                "{} has backups of {} clusters; choose one with --number. These are the last of each, and '{PROGRAM} \
                 backup DIR --list' shows all:\n{}",
                directory.place,
                last_of_each.len(),
                Vec::from_iter(lines.map(|line| printable(&line).into_owned())).join("\n")
            )));
        }

        let newest = newest.ok_or_else(|| directory.has_none())?;
        if let Some(later) = self.unfinished.last().filter(|number| **number > newest) {
            warn(&format!("backup {later} is not finished; taking backup {newest}"));
        }
        directory.finished(newest)
    }
}

/// What one cluster can be restored to from one place.
struct Offer {
    place: Place,
    cluster: String,
    backups: Vec<Finished>,
    archive: Option<Archive>,
}

impl Offer {
    fn to_json(&self) -> Value {
        let backups = self.backups.iter().map(|backup| {
            let mut summary = backup.summary.clone();
            summary["restorable"] = json!(backup.has_bases);
            summary
        });
        json!({
            "place": self.place.to_string(), "cluster": self.cluster, "backups": Vec::from_iter(backups),
            "archive": self.archive.as_ref().map(|archive| archive.head.covered()),
        })
    }

    fn lines(&self) -> impl Iterator<Item = String> {
        let backups = self.backups.iter().map(|backup| match backup.has_bases {
            true => format!("  {}", backup.description),
            false => {
                format!("  {}; it cannot be restored, because an earlier one is gone", backup.description)
            }
        });
        let archive = self.archive.iter().map(|archive| format!("  {}", archive.head.describe()));

        [format!("cluster {} in {}:", self.cluster, self.place)].into_iter().chain(backups).chain(archive)
    }
}

/// What cannot be read is a warning, so that it does not hide the rest.
fn offers_in(place: &Place) -> Result<Vec<Offer>, CliError> {
    let mut archive = match Archive::open(place) {
        Err(error) if !is_unavailable(&error) => {
            warn(&error.to_string());
            None
        }
        opened => opened?,
    };
    let directory = Directory::unchecked(place);
    let mut catalog = Catalog::read(&directory)?;

    catalog.unreadable.iter().for_each(|(_, error)| warn(&error.to_string()));
    catalog.unfinished.iter().for_each(|number| warn(&format!("{} is not finished", directory.of(*number))));

    if let Some(Archive { head, .. }) = &mut archive {
        catalog.by_cluster.entry(head.cluster.clone()).or_default();
        let own = catalog.by_cluster.iter().filter(|(cluster, _)| head.is_of(cluster));
        let own = BTreeSet::from_iter(own.flat_map(|(_, backups)| backups).map(|backup| backup.number));

        // Only a service that runs records in the head what is gone.
        for number in Vec::from_iter(head.bases().map(|base| base.backup)) {
            if let Some(base) = head.base_mut(number).filter(|_| !own.contains(&number)) {
                base.damage.in_backup = true;
                warn(&format!("the archive needs {}, which is gone", directory.of(number)));
            }
        }
    }
    let offer = |(cluster, backups)| {
        let archive = archive.take_if(|archive| archive.head.cluster == cluster);
        Offer { place: place.clone(), cluster, backups, archive }
    };
    Ok(catalog.by_cluster.into_iter().map(offer).collect())
}

/// Searches level by level, and not below a folder that has backups.
fn offers_below(root: &Place) -> Result<Vec<Offer>, CliError> {
    let entries_of = |folder: &Place| -> Result<Vec<Place>, CliError> {
        Ok(BTreeSet::from_iter(folder.names()?)
            .iter()
            .take(FOLDERS_MAX + 1)
            .map(|name| folder.join(name))
            .collect())
    };
    let mut waiting = VecDeque::from(entries_of(root)?);
    let mut offers = Vec::new();

    for _ in 0..FOLDERS_MAX {
        let Some(folder) = waiting.pop_front() else { break };
        let searched = offers_in(&folder).and_then(|found| {
            if found.is_empty() {
                waiting.extend(entries_of(&folder)?);
            }
            Ok(found)
        });

        match searched {
            Err(error) if !is_outage(&error) => warn(&error.to_string()),
            found => offers.extend(found?),
        }
    }

    let Some(next) = waiting.front() else { return Ok(offers) };
    let limit = format!(
        "the search has ended after {FOLDERS_MAX} entries, before {next}; name a folder below {root}"
    );

    // The rest may have backups, so the command must not say that there are none.
    if offers.is_empty() {
        return Err(CliError::Failed(limit));
    }
    warn(&limit);
    Ok(offers)
}

/// Runs `backup --list`.
pub(super) fn list(root: &Place, in_json: bool, output: &mut dyn Write) -> Result<(), CliError> {
    let directory = Directory::open(root)?;
    let mut offers = offers_in(root)?;

    // After a disaster, the bucket may be all that somebody knows.
    if offers.is_empty() {
        offers = offers_below(root)?;
    }

    if offers.is_empty() {
        return Err(directory.has_none());
    }
    if in_json {
        let clusters = Vec::from_iter(offers.iter().map(Offer::to_json));
        return write_line(output, &json_line(&json!({ "clusters": clusters })));
    }
    offers.iter().flat_map(Offer::lines).try_for_each(|line| write_line(output, &printable(&line)))
}
