//! Writes an earlier release of the shop, for tests/drills/workflows.py. It screens each order, and sends no invoice.

const CHANGES: [(&str, &str); 2] = [
    ("#[workflow(version = 2)]", "#[workflow]"),
    ("let within =", r#"flow.step("screen", async |id| ask(flow, "screen", id).await).await; let within ="#),
];
const DROPPED_LINES: [&str; 6] = ["\"invoice\"", "//!", "public_files", "cfg(test)", "#[path", "mod tests"];

#[allow(clippy::print_stdout)] // for cargo
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=../../examples/shop.rs");
    let lines = include_str!("../../examples/shop.rs").split_inclusive('\n');
    let kept = String::from_iter(lines.filter(|line| !DROPPED_LINES.iter().any(|text| line.contains(text))));

    let code = CHANGES.iter().fold(kept, |code, (new, old)| code.replace(new, old));
    Ok(std::fs::write(std::env::var("OUT_DIR")? + "/earlier_shop.rs", code)?)
}
