//! Writes two releases of the shop for tests/drills/workflows.py. Both tell the partner when a step has begun.

/// Lines that only the example needs.
const DROPPED_LINES: [&str; 5] = ["//!", "public_files", "cfg(test)", "#[path", "mod tests"];

const CHANGES_OF_BOTH: [(&str, &str); 2] = [
    ("fn main()", "pub(crate) fn main()"),
    (
        r#""id": id,"#,
        r#""id": id, "sent_at": std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64(),"#,
    ),
];

/// The earlier release screens each order, and sends no invoice.
const CHANGES_OF_EARLIER: [(&str, &str); 3] = [
    ("#[workflow(version = 2)]", "#[workflow]"),
    ("let within =", r#"flow.step("screen", async |id| ask(flow, "screen", id).await).await; let within ="#),
    (r#"flow.step("invoice", async |id| ask(flow, "invoice", id).await).await;"#, ""),
];

fn changed(code: &str, changes: &[(&str, &str)]) -> String {
    changes.iter().fold(code.to_owned(), |code, (from, to)| {
        assert!(code.contains(from), "examples/shop.rs no longer has {from}");
        code.replace(from, to)
    })
}

#[allow(clippy::print_stdout)] // for cargo
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=../../examples/shop.rs");
    let lines = include_str!("../../examples/shop.rs").split_inclusive('\n');
    let kept = String::from_iter(lines.filter(|line| !DROPPED_LINES.iter().any(|text| line.contains(text))));

    let present = changed(&kept, &CHANGES_OF_BOTH);
    let earlier = changed(&present, &CHANGES_OF_EARLIER);

    let directory = std::env::var("OUT_DIR")?;
    std::fs::write(format!("{directory}/present_shop.rs"), present)?;
    std::fs::write(format!("{directory}/earlier_shop.rs"), earlier)?;
    Ok(())
}
