#!/usr/bin/env python3
"""Checks that each mistake in mistakes.rs gives its error, in its line."""

import json
import subprocess
import sys
from pathlib import Path

here = Path(__file__).parent
# The features and flags are those of the gate, or all crates would be checked again.
command = "cargo clippy --workspace --example mistakes --features heavy-tests,ringwork-entity-tests/mistakes"
command += " --message-format json -- -D warnings"
output = subprocess.run(command.split(), cwd=here, stdout=subprocess.PIPE, text=True, check=False).stdout
messages = [line["message"] for line in map(json.loads, output.splitlines()) if line["reason"] == "compiler-message"]
errors = [(span["line_start"], one["message"]) for one in messages for span in one["spans"] if span["is_primary"]]

lines = enumerate((here / "mistakes.rs").read_text().splitlines(), 1)
expected = [(number, line.split("// error: ")[1]) for number, line in lines if "// error: " in line]
missing = [(number, text) for number, text in expected if not any(at == number and text in said for at, said in errors)]
if missing:
    sys.exit(f"missing: {missing}\nfound: {errors}")
print(f"{len(expected)} mistakes have their errors")
