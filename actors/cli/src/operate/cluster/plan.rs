//! Formats a plan for review before a commit: the staged changes, each member's share, the moves, and then violations
//! and warnings.

use super::violations::{Alike, violations};
use super::{change_line, explanation};
use ringwork_cluster::cluster::administration::{PlanStatus, PlannedDisk};
use ringwork_core::internal::capacity::size_text;
use ringwork_server::command::client::{CliError, write_line};
use ringwork_server::command::table::{Align, Table, counted, percent};
use std::io::Write;

pub(super) fn write(
    plan: &PlanStatus,
    disks: &[PlannedDisk],
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let mut line = |text: &str| write_line(output, text);
    line(&format!("a commit would begin epoch {} with these changes:", plan.epoch))?;
    for change in &plan.changes {
        line(&format!("  {}", change_line(change)))?;
    }
    line("")?;
    write_shares(plan, output)?;
    write_disks(disks, output)?;

    let mut line = |text: &str| write_line(output, text);
    line("")?;
    for moved in &plan.moves {
        let (from, to) = (explanation(&moved.from), explanation(&moved.to));
        line(&format!("{from} → {to}: {}", counted(moved.partitions.len(), "partition", "partitions")))?;
    }
    line(&match plan.moved {
        0 => "no partition moves".to_owned(),
        moved => format!(
            "{} (at least {} must)",
            counted(moved, "partition moves", "partitions move"),
            plan.moved_bound
        ),
    })?;

    for taken in &plan.forced {
        let (from, to) = (explanation(&taken.from), explanation(&taken.to));
        let count = counted(taken.partitions.len(), "partition", "partitions");
        line(&format!("{to} takes over {count} from {from} immediately, without the data"))?;
    }

    let size = plan.shares.iter().map(|share| share.after).sum();
    let nodes = plan.shares.iter().filter(|share| share.after > 0).count();
    for sentence in [
        violations(&plan.node_violations, size, Alike::Node { nodes }),
        violations(&plan.location_violations, size, Alike::Location),
    ]
    .into_iter()
    .flatten()
    {
        line(&sentence)?;
    }

    plan.warnings.iter().try_for_each(|warning| line(&format!("warning: {}", explanation(warning))))
}

fn write_shares(plan: &PlanStatus, output: &mut dyn Write) -> Result<(), CliError> {
    let (before, after): (usize, usize) =
        (plan.shares.iter().map(|s| s.before).sum(), plan.shares.iter().map(|s| s.after).sum());
    let share = |part: usize, whole: usize| percent(part as f64 / whole.max(1) as f64);
    let mut table = Table::new(&[
        ("node", Align::Left),
        ("status", Align::Left),
        ("partitions now", Align::Right),
        ("share", Align::Right),
        ("afterwards", Align::Right),
        ("share", Align::Right),
    ]);
    for planned in &plan.shares {
        table.row([
            planned.node.clone(),
            planned.status.clone(),
            planned.before.to_string(),
            share(planned.before, before),
            planned.after.to_string(),
            share(planned.after, after),
        ]);
    }
    table.write(output)
}

fn write_disks(disks: &[PlannedDisk], output: &mut dyn Write) -> Result<(), CliError> {
    if disks.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&[
        ("disk of", Align::Left),
        ("used now", Align::Right),
        ("at the peak", Align::Right),
        ("afterwards", Align::Right),
        ("limit", Align::Right),
        ("size", Align::Right),
    ]);
    for disk in disks {
        let sizes = [disk.now_bytes, disk.peak_bytes, disk.after_bytes, disk.limit_bytes, disk.size_bytes];
        let [now, peak, after, limit, size] = sizes.map(size_text);
        table.row([disk.node.clone(), now, peak, after, limit, size]);
    }
    write_line(output, "")?;
    table.write(output)
}
