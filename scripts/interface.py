#!/usr/bin/env python3
"""Checks that programs of earlier releases keep compiling, and that the interface grows only by what is documented.

    scripts/interface.py                    compares the working tree with every release in tests/released
    scripts/interface.py --record COMMIT    stores the interface of a new release there

An interface is a set of facts, such as "this path names that type" or "this method has that signature", taken from
rustdoc's JSON. A release's facts must still hold. Only the differences between the first two releases are accepted, so
that list cannot grow. cargo-semver-checks cannot do this here: it does not follow re-exports between crates, counts
hidden items as removed, and does not compare types.

What only our own crates need is not recorded, and may change in any release: the inner crates, all below a module
`internal`, and new members of released types that the documentation does not show. A method has no path of its own, so
it cannot be put under `internal`.
"""

import gzip
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
# The commits of tests/released/releases.txt, oldest first.
RELEASES = subprocess.check_output([ROOT / "scripts" / "releases.sh"], text=True).split()
FACADE_CRATES = ["ringwork", "ringwork_entity", "ringwork_node", "ringwork_sim"]
# Programs reach these only through `internal`, or through the paths that other crates have for their items.
INNER_CRATES = {
    f"ringwork_{name}"
    for name in [
        "backup", "cli", "cluster", "http", "net", "platform", "replication", "ring", "server", "signals", "store",
    ]
}
# Only tests switch on the feature that has it.
OF_TESTS = "‹ringwork_core::mutant::plant›"
# The compiler implements these by itself, and programs cannot or should not rely on them.
IGNORED_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "UnwindSafe", "RefUnwindSafe", "TrivialClone"}
# Facts that a type cannot gain: a program may list all its members, or implement all that it requires.
CLOSED = ("lists", "requires")
# Bounds that have changed since fb13881. All types that these fields could hold meet the new ones, which takes a
# compiler to see: `fields_take_released_types` in tests/released.rs.
WIDENED = re.compile(r"lost: ‹[\w:]*::field::(Max|Min)› (has|implements) .*(raise:|Default, |::Field›)")
# rustdoc names an `impl Trait` parameter by its source text. Callers see only its bounds, which are compared.
SOURCE_TEXT = re.compile(r"name\(impl .*?\) (?=kind\()")

Json = Any
# What a fact is about, its kind, and its content.
Fact = tuple[str, str, str]


class Crate:
    def __init__(self, data: Json) -> None:
        self.index: dict[int, Json] = {int(key): item for key, item in data["index"].items()}
        self.paths: dict[int, Json] = {int(key): path for key, path in data["paths"].items()}
        self.root: Json = self.index[data["root"]]
        self.by_path = {
            (tuple(path["path"]), path["kind"]): key for key, path in self.paths.items() if path["crate_id"] == 0
        }


def kind_of(item: Json) -> tuple[str, Json]:
    [(kind, inner)] = item["inner"].items()
    return kind, inner


def is_hidden(item: Json) -> bool:
    return "doc(hidden)" in json.dumps(item["attrs"])


class Interface:
    """The public items of all crates of a workspace."""

    def __init__(self, crates: Iterable[Crate]) -> None:
        self.crates = {crate.root["name"]: crate for crate in crates}
        self.facts: set[Fact] = set()
        self.described: set[str] = set()
        self.documented: set[str] = set()
        self.visible_members: dict[str, set[str]] = {}
        self.aliases: set[str] = set()
        # The first walk finds out which type aliases have a public path. The second one needs that.
        for _ in range(2):
            self.facts.clear()
            for name in self.crates.keys() - INNER_CRATES:
                crate = self.crates[name]
                self.walk(crate, crate.root, name, is_shown=name in FACADE_CRATES, parents=())
        for crate in self.crates.values():
            for item in crate.index.values():
                if "impl" in item["inner"] and item["crate_id"] == 0:
                    self.describe_impl(crate, item)

    def facade(self) -> set[str]:
        """What rustdoc shows: items, and the methods and constants of types and traits."""
        members = {member for name in self.documented for member in self.visible_members.get(name, ())}
        return self.documented | members

    def resolve(self, crate: Crate, key: int | None) -> tuple[Crate, Json] | None:
        """The definition of an item, if it is in this workspace."""
        if key is None:
            return None
        if key in crate.index and crate.index[key]["crate_id"] == 0:
            return crate, crate.index[key]
        path = crate.paths.get(key)
        home = path and self.crates.get(path["path"][0])
        if not path or not home or path["kind"] == "proc_derive":
            return None
        return home, home.index[home.by_path[tuple(path["path"]), path["kind"]]]

    def name(self, crate: Crate, key: int, written: str = "") -> str:
        """Our own items are named by their definition, in ‹›. Others by their last segment: their modules change."""
        path: list[str] = crate.paths[key]["path"] if key in crate.paths else written.split("::")
        return f"‹{'::'.join(path)}›" if path[0] in self.crates else path[-1]

    def children(self, crate: Crate, module: Json) -> Iterator[tuple[str, Crate, Json, bool]]:
        """The public names of a module, each with its definition and whether it is hidden."""
        own, globbed = [], []
        for item in (crate.index[key] for key in module["inner"]["module"]["items"]):
            kind, inner = kind_of(item)
            if item["visibility"] != "public":
                continue
            if kind != "use":
                own.append((item["name"], crate, item, is_hidden(item)))
            elif not (found := self.resolve(crate, inner["id"])):
                own.append((inner["name"], crate, item, is_hidden(item)))
            elif not inner["is_glob"]:
                own.append((inner["name"], *found, is_hidden(item) or is_hidden(found[1])))
            elif "module" in found[1]["inner"]:
                globbed += [(*child[:3], child[3] or is_hidden(item)) for child in self.children(*found)]

        taken = {(name, namespace(item)) for name, _, item, _ in own}
        yield from own
        yield from (child for child in globbed if (child[0], namespace(child[2])) not in taken)

    def walk(self, crate: Crate, module: Json, path: str, is_shown: bool, parents: tuple[int, ...]) -> None:
        for name, home, item, hidden in self.children(crate, module):
            kind, _ = kind_of(item)
            if name == "internal":
                continue
            if kind == "module":
                self.facts.add((f"{path}::{name}", "is a module", ""))
                if id(item) not in parents:
                    self.walk(home, item, f"{path}::{name}", is_shown and not hidden, (*parents, id(item)))
                continue

            definition = name if kind == "use" else self.name(home, item["id"])
            if definition == OF_TESTS:
                continue
            if kind == "type_alias":
                self.aliases.add(definition)
            if is_shown and not hidden:
                self.documented.add(definition)
            self.facts.add((f"{path}::{name}", f"names the {namespace(item)}", self.aliased(home, item) or definition))
            if kind != "use":
                self.describe(home, item, definition)

    def aliased(self, crate: Crate, item: Json) -> str | None:
        """The type behind an alias that only renames it."""
        target = item["inner"].get("type_alias", {}).get("type", {}).get("resolved_path")
        if not target or target["args"] or not (found := self.resolve(crate, target["id"])):
            return None
        self.describe(*found, self.name(crate, target["id"]))
        return self.name(crate, target["id"])

    def describe(self, crate: Crate, item: Json, name: str) -> None:
        kind, inner = kind_of(item)
        self.described.add(name)
        is_open = "non_exhaustive" in json.dumps(item["attrs"])
        if kind == "struct":
            self.facts.add((name, "is", "struct " + self.text(crate, inner["generics"])))
            self.describe_fields(crate, name, "", inner["kind"], is_open)
        elif kind == "enum":
            self.facts.add((name, "is", "enum " + self.text(crate, inner["generics"])))
            self.facts.update([] if is_open else [(name, "is exhaustive", "")])
            for variant in (crate.index[key] for key in inner["variants"]):
                self.facts.add((name, "has" if is_open else "lists", variant["name"]))
                is_variant_open = "non_exhaustive" in json.dumps(variant["attrs"])
                shape = variant["inner"]["variant"]["kind"]
                self.describe_fields(crate, name, variant["name"] + ".", shape, is_variant_open)
        elif kind == "trait":
            bounds = {key: inner[key] for key in ("generics", "bounds", "is_dyn_compatible")}
            self.facts.update([(name, "is", "trait " + self.text(crate, bounds)), (name, "is exhaustive", "")])
            for member in (crate.index[key] for key in inner["items"]):
                self.describe_member(crate, name, member, "")
                member_kind, body = kind_of(member)
                default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[member_kind]
                self.facts.update([] if body[default] else [(name, "requires", member["name"])])
        elif kind in ("function", "constant", "static", "type_alias"):
            self.facts.add((name, "is", self.text(crate, inner)))

    def describe_fields(self, crate: Crate, name: str, prefix: str, shape: Json, is_open: bool) -> None:
        [inner] = [[]] if isinstance(shape, str) else shape.values()
        fields = [crate.index[key] for key in (inner["fields"] if isinstance(inner, dict) else inner)]
        public = [field for field in fields if prefix or field["visibility"] == "public"]
        for field in public:
            self.facts.add((name, "has", f"{prefix}{field['name']}: {self.text(crate, field['inner'])}"))
        if not is_open and len(public) == len(fields):
            self.facts.add((name, "is exhaustive", prefix))
            self.facts.update((name, "lists", prefix + field["name"]) for field in fields)

    def describe_member(self, crate: Crate, name: str, member: Json, context: str) -> None:
        kind, inner = kind_of(member)
        shown = {key: value for key, value in inner.items() if kind != "assoc_type" or key != "type"}
        self.facts.add((name, "has", f"{context}{member['name']}: {self.text(crate, shown)}"))
        if not is_hidden(member):
            self.visible_members.setdefault(name, set()).add(f"{name}::{member['name']}")

    def describe_impl(self, crate: Crate, item: Json) -> None:
        block = item["inner"]["impl"]
        target, trait = block["for"].get("resolved_path"), block["trait"]
        names = [self.name(crate, path["id"], path["path"]) for path in (target, trait) if path]
        is_public = any(name in self.described for name in names) and all(
            name in self.described or not name.startswith("‹") for name in names
        )
        if block["blanket_impl"] or block["is_negative"] or not is_public or names[-1] in IGNORED_TRAITS:
            return

        name = next(name for name in names if name in self.described)
        members = [crate.index[key] for key in block["items"]]
        if block["is_synthetic"]:
            self.facts.add((name, "implements", names[-1]))
        elif trait:
            types = [member["inner"] for member in members if "assoc_type" in member["inner"]]
            self.facts.add((name, "implements", self.text(crate, [block["generics"], trait, block["for"], types])))
        else:
            context = self.text(crate, [block["generics"], target["args"]])
            for member in (member for member in members if member["visibility"] == "public"):
                self.describe_member(crate, name, member, context + " " if context else "")

    def expanded(self, crate: Crate, path: Json) -> str | None:
        """What an internal type alias stands for. rustdoc does the same for a private one."""
        known = crate.paths.get(path["id"])
        if not known or known["kind"] != "type_alias" or self.name(crate, path["id"]) in self.aliases:
            return None
        if known["path"][0] not in INNER_CRATES or not (found := self.resolve(crate, path["id"])):
            return None

        home, alias = found[0], found[1]["inner"]["type_alias"]
        text = self.text(home, alias["type"])
        arguments = path["args"]["angle_bracketed"]["args"] if path["args"] else []
        for parameter, argument in zip(alias["generics"]["params"], arguments, strict=False):
            text = self.text(crate, argument).join(re.split(rf"(?<!\w){parameter['name']}\b", text))
        return text

    def text(self, crate: Crate, value: Json) -> str:
        """A signature or type, without what a caller does not see: names of parameters, values, bodies."""
        if isinstance(value, list):
            return ", ".join(filter(None, (self.text(crate, one) for one in value)))
        if not isinstance(value, dict):
            return "" if value in (None, False) else str(value)
        if "id" in value and "path" in value:
            if expanded := self.expanded(crate, value):
                return expanded
            arguments = self.text(crate, value["args"])
            return self.name(crate, value["id"], value["path"]) + (f"<{arguments}>" if arguments else "")

        if "is_c_variadic" in value:
            value = {"inputs": [kind for _, kind in value["inputs"]], "output": value["output"]}
        hidden = {"has_body", "value", "const", "expr", "abi", "modifier"}
        plain = {"resolved_path", "type", "args", "angle_bracketed", "generic", "primitive", "sig", "struct_field"}
        parts = ((key, self.text(crate, inner)) for key, inner in value.items() if key not in hidden)
        return " ".join(text if key in plain else f"{key}({text})" for key, text in parts if text)


def namespace(item: Json) -> str:
    kind, _ = kind_of(item)
    if kind in ("macro", "proc_macro", "use"):
        return "import" if kind == "use" else "macro"
    return "value" if kind in ("function", "constant", "static") else "type"


def read_tree(tree: Path, target: Path) -> Interface:
    cargo = ["cargo", "metadata", "--no-deps", "--format-version", "1"]
    packages = json.loads(subprocess.check_output(cargo, cwd=tree))["packages"]
    names = [one["name"] for package in packages for one in package["targets"] if {"lib", "proc-macro"} & {*one["kind"]}]

    variables = {"CARGO_TARGET_DIR": str(target), "CARGO_TERM_QUIET": "true"}
    subprocess.run([ROOT / "scripts" / "docs.sh"], cwd=tree, env=os.environ | variables, check=True)
    return Interface(Crate(json.loads((target / "doc" / f"{name}.json").read_text())) for name in names)


def stored(commit: str) -> Path:
    return ROOT / "tests" / "released" / f"{commit}.interface.gz"


def read_release(commit: str) -> set[Fact]:
    rows = (line.split("\t") for line in gzip.decompress(stored(commit).read_bytes()).decode().splitlines())
    return {(subject, kind, content) for subject, kind, content in rows}


def record(commit: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
        subprocess.run(["tar", "--extract", "-C", directory], input=archive, check=True)
        interface = read_tree(Path(directory), Path(os.environ.get("CARGO_TARGET_DIR", Path(directory) / "target")))

    new = added(interface, [read_release(earlier) for earlier in RELEASES if earlier != commit])
    facts = interface.facts - new | promised(interface, new)
    text = "".join("\t".join(fact) + "\n" for fact in sorted(facts))
    stored(commit).write_bytes(gzip.compress(text.encode(), mtime=0))


def aligned(before: set[Fact], now: set[Fact]) -> tuple[dict[Fact, Fact], dict[Fact, Fact]]:
    """The facts of both, each under a form that is the same for a fact that still holds."""
    # A definition may have moved or have a new name. Its public paths lead to it.
    paths_now = {(path, kind): name for path, kind, name in now if kind.startswith("names")}
    moved = {name: paths_now[path, kind] for path, kind, name in sorted(before) if (path, kind) in paths_now}

    def translated(text: str) -> str:
        # A type without a public path is known by its last segment.
        return re.sub(r"‹[^›]*?(\w+)›", lambda found: moved.get(found[0], found[1]), SOURCE_TEXT.sub("", text))

    public = set(paths_now.values())

    def today(text: str) -> str:
        text = SOURCE_TEXT.sub("", text)
        return re.sub(r"‹[^›]*?(\w+)›", lambda found: found[0] if found[0] in public else found[1], text)

    expected = {(translated(fact[0]), fact[1], translated(fact[2])): fact for fact in before}
    return expected, {(today(fact[0]), fact[1], today(fact[2])): fact for fact in now}


def added(interface: Interface, releases: list[set[Fact]]) -> set[Fact]:
    """The facts that no release has."""
    new = set(interface.facts)
    for release in releases:
        expected, holds = aligned(release, interface.facts)
        new -= {fact for form, fact in holds.items() if form in expected}
    return new


def is_path(fact: Fact) -> bool:
    return fact[1].startswith("names") or fact[1] == "is a module"


def item_name(fact: Fact) -> str:
    """The name of the item or member that a fact is about."""
    if is_path(fact):
        return fact[0].rsplit("::", 1)[-1]
    member = re.search(r"(\w+)(?:\.\w+)?(?:: |$)", fact[2])
    return member[1] if member and fact[1] == "has" else ""


def promised(interface: Interface, new: set[Fact]) -> set[Fact]:
    """The new facts that the next release records: paths, what they lead to, and members that rustdoc shows."""
    paths = {fact for fact in new if is_path(fact)}
    items = {fact[2] for fact in paths} - {fact[2] for fact in interface.facts - new if is_path(fact)}
    shown = interface.facade()
    return paths | {fact for fact in new if fact[0] in items or f"{fact[0]}::{item_name(fact)}" in shown}


def words_of_the_manual() -> set[str]:
    """The words in the code of the pages for users."""
    text = "".join(page.read_text() for page in [ROOT / "README.md", *(ROOT / "docs").glob("*.md")])
    return set(re.findall(r"\w+", " ".join(re.findall(r"```.*?```|`[^`]*`", text, flags=re.DOTALL))))


def differences(before: set[Fact], now: set[Fact]) -> set[str]:
    """What programs that were written against `before` can notice, in its names."""
    expected, holds = aligned(before, now)
    lost = {f"lost: {' '.join(old)}" for fact, old in expected.items() if fact not in holds and fact[1] != "requires"}

    exhaustive = {(subject, part): old[0] for (subject, kind, part), old in expected.items() if kind == "is exhaustive"}
    gained = set()
    for subject, kind, member in holds.keys() - expected.keys():
        if kind in CLOSED and (name := exhaustive.get((subject, member[: member.find(".") + 1]))):
            gained.add(f"gained: {name} {kind} {member}")
    return lost | gained


def check() -> bool:
    interface = read_tree(ROOT, Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")))
    second = read_release(RELEASES[1])
    is_good = True
    for commit in RELEASES:
        release = read_release(commit)
        breaks = differences(release, interface.facts)
        if commit in RELEASES[:2]:
            breaks = {line for line in breaks - differences(release, second) if not WIDENED.match(line)}
        print(*sorted(breaks), f"{commit}: {len(release)} facts, {len(breaks)} new differences", sep="\n")
        is_good &= not breaks

    new = promised(interface, added(interface, [read_release(commit) for commit in RELEASES]))
    names = {item_name(fact) for fact in new} - {""}
    shown = interface.facade()
    hidden = {fact for fact in new if not shown & {fact[2], f"{fact[0]}::{item_name(fact)}"}}
    unnamed = {item_name(fact) for fact in hidden} - {""} - words_of_the_manual()
    print(f"new in the interface: {', '.join(sorted(names)) or 'nothing'}")
    for fact in sorted(fact for fact in new if item_name(fact) in unnamed):
        print(f"{fact[0]}: neither rustdoc nor the manual shows {item_name(fact)}; show it, or move it to `internal`")
    return is_good and not unnamed


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            sys.exit(not check())
        case ["--record", release]:
            record(release)
        case _:
            sys.exit(__doc__)
