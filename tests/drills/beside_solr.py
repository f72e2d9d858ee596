#!/usr/bin/env python3
"""Sends the same random documents, updates and queries to Solr and to ringwork, and prints the differences.

Both must run already; docs/internals/testing.md says how. Each gets a new index with Solr's `_default` schema. Scores
are only compared before the first change: Solr counts replaced documents for a while. The queries avoid the
differences that docs/solr.md lists.
"""

import argparse
import json
import math
import random
import re
import subprocess
import sys
import time
import urllib.parse
from contextlib import closing
from typing import Any

from nodes import Connection, require

Parameters = list[tuple[str, str]]

WORDS = "red blue hat coat ring rings rust rest runner running the of dog's Wi-Fi TV television GB café 東京 3.5 sd500"
TEXTS = ["title_t", "body_txt_en", "parts_txt_en_split", "notes_txt"]
KINDS = ["hat", "coat", "Red hat", "a:b", "é"]
DAY = "2020-{:02}-{:02}T{:02}:30:00Z"


def ask(url: str, path: str, body: str | None = None, kind: str = "application/json") -> tuple[int, Any]:
    with closing(Connection(url, 120)) as connection:
        answer = connection.ask("GET" if body is None else "POST", path, body, {"content-type": kind})
    require(answer.arrived, f"{url}{path}: {answer}")
    return answer.status, answer.json() if answer.ok else answer.text[:300]


class Draw(random.Random):
    """Generates documents and requests."""

    def words(self, least: int, most: int) -> str:
        return " ".join(self.choices(WORDS.split(), k=self.randint(least, most)))

    def rare_word(self) -> str:
        return "".join(self.choices("aeostnr", k=self.randint(3, 6)))

    def date(self) -> str:
        return DAY.format(self.randint(1, 3), self.randint(1, 28), self.randint(0, 23))

    def document(self, name: str) -> dict[str, Any]:
        optional = {
            "title_t": self.words(1, 5),
            "body_txt_en": self.words(3, 30),
            # Lucene's flattenGraph counts several stop words in a row as one.
            "parts_txt_en_split": re.sub(r"\b(the|of)( the| of)+\b", r"\1", self.words(1, 6)),
            "notes_txt": [self.words(1, 4) for _ in range(2)],
            "kind_s": self.choice(KINDS),
            "tags_ss": self.sample("abcdef", self.randint(1, 3)),
            "price_d": self.randint(0, 200) / 4,
            "at_dt": self.date(),
            "sold_b": self.random() < 0.5,
            "stars": self.randint(-3, 12),
            "_text_": f"{self.rare_word()} {self.rare_word()} {self.choice(['stone', 'rest', 'snore'])}",
        }
        return {"id": name, "n_i": self.randint(0, 20)} | {k: v for k, v in optional.items() if self.random() < 0.8}

    def clause(self, scored: bool) -> str:
        # Lucene leaves words at the same place out of the length of a field.
        field = self.choice([name for name in TEXTS if not scored or "split" not in name])
        word = self.words(1, 1)
        plain = self.choice(["red", "ring", "rust", "coat", "runner"])
        near = " ".join(self.choices(["red", "blue", "hat", "ring"], k=self.randint(2, 3)))
        # Lucene may count a phrase twice if two of its synonyms have the same stem.
        phrase = self.words(2, 2)
        phrase = phrase.replace("TV", "red").replace("television", "red") if scored and "_en" in field else phrase
        return self.choice([
            word,
            f"{field}:{word}",
            f"{field}:({self.words(2, 3)})",
            f'{field}:"{phrase}"',
            f'{field}:"{near}"~{self.randint(1, 4)}',
            f"{field}:{plain[:2]}*",
            f"{field}:{plain}~{self.randint(1, 2)}" + "^=2" * scored,
            f"{field}:/r[a-z]+/",
            f'kind_s:"{self.choice(KINDS)}"',
            f"tags_ss:{self.choice('abcdef')}^2",
            f"n_i:[{self.randint(0, 10)} TO {self.randint(5, 20)}}}",
            f"price_d:{{{self.randint(0, 50)} TO *]",
            f"at_dt:[{self.date()}/DAY TO NOW/MONTH]",
            "sold_b:true",
            f"filter(tags_ss:{self.choice('abcdef')} n_i:3)",
            f"{self.choice(['price_d', 'kind_s'])}:[* TO *]",
        ])  # fmt: skip

    def query(self, scored: bool) -> str:
        if self.random() < 0.05:
            # Beside the same word without `~`, Lucene would score both alike.
            return f"title_t:{self.choice(['red', 'ring', 'rust'])}~{self.randint(1, 2)}"
        parts = [self.clause(scored)]
        for _ in range(self.randint(0, 2)):
            inner = self.clause(scored) if self.random() < 0.8 else f"({self.clause(scored)} {self.clause(scored)})"
            parts.append(self.choice(["", "AND ", "OR ", "+", "-", "NOT "]) + inner)
        return " ".join(parts)

    def search_box(self) -> Parameters:
        typed = [self.choice(["red", "blue", "hat", "ring", "rust", "coat"]) for _ in range(self.randint(1, 4))]
        typed += self.choice([[], [], ["-rest"], ["+red"], ['"red hat"'], ["kind_s:hat"], ["(odd"], ["no:field"]])
        options = [("mm", self.choice(["2", "-1", "75%", "2<-1"])), ("tie", "0.1"), ("pf", "title_t^3"), ("ps", "1")]
        options += [("pf2", "body_txt_en"), ("bq", "{!lucene q.op=OR}sold_b:true^2"), ("qs", "2")]
        asked = [("defType", self.choice(["edismax", "edismax", "dismax"])), ("q", " ".join(typed))]
        return asked + [("qf", "title_t^2 body_txt_en notes_txt")] + self.some(options, 0.3)

    def some(self, options: Parameters, share: float) -> Parameters:
        return [option for option in options if self.random() < share]

    def facets(self) -> Parameters:
        field = self.choice(["kind_s", "tags_ss", "n_i", "price_d", "sold_b", "stars", "{!ex=k key=all}kind_s"])
        options = [("facet.limit", "3"), ("f.tags_ss.facet.offset", "1"), ("facet.missing", "true")]
        options += [("facet.sort", "index"), ("f.kind_s.facet.prefix", "c")]
        options += [("json.nl", self.choice(["map", "arrarr"]))]
        options += [("facet.query", "n_i:[5 TO *]"), ("facet.pivot", "kind_s,tags_ss"), ("fq", "{!tag=k}kind_s:hat")]
        name, start, end, gap = self.choice([
            ("n_i", "2", "17", "4"),
            ("price_d", "0", "40", "12.5"),
            ("at_dt", "2020-01-10T00:00:00Z/MONTH", "2020-03-10T00:00:00Z", "+1MONTH"),
        ])  # fmt: skip
        ranges = [("facet.range", name), ("facet.range.start", start), ("facet.range.end", end)]
        ranges += [("facet.range.gap", gap)]
        ranges += self.some([("facet.range.other", "all"), ("facet.range.hardend", "true")], 0.4)
        ranges += self.some([("facet.range.include", "upper"), ("facet.range.include", "edge")], 0.3)
        return [("facet", "true"), ("facet.field", field), *self.some(options, 0.25), *self.choice([[], ranges])]

    def spelling(self) -> Parameters:
        typed = " ".join(self.choice(["", "", "+", "_text_:"]) + self.rare_word() for _ in range(self.randint(1, 3)))
        options = [("onlyMorePopular", "true"), ("alternativeTermCount", "0"), ("accuracy", "0.7"), ("count", "7")]
        options += [("collateExtendedResults", "false"), ("maxCollationTries", "0"), ("maxCollations", "2")]
        options += [("maxResultsForSuggest", self.choice(["100", "0.01"])), ("collateParam.q.op", "AND"), ("q", self.rare_word())]
        # Solr has combinations of equal rank in no fixed order.
        best = [("maxCollations", "1"), ("maxCollationTries", self.choice("01"))] if " " in typed else []
        asked = [(f"spellcheck.{name}", value) for name, value in best + self.some(options, 0.2)]
        return asked + [("q", typed), ("rows", "0"), ("fl", "id"), *self.some([("fq", "sold_b:true")], 0.2)]

    def search(self, scored: bool) -> tuple[str, Parameters]:
        # Solr suggests the words of replaced documents, too.
        if scored and self.random() < 0.1:
            return "spell", self.spelling()
        if self.random() < 0.04:
            return "get", [("ids", f"d{self.randint(0, 300)},d{self.randint(0, 300)}"), ("fl", "id,*_s,n_i")]
        special = ["{!terms f=tags_ss}a,c", "{!term f=kind_s}Red hat", "{!bool must=$a must_not=$b}"]
        special += ["{!prefix f=kind_s}co"]
        asked = self.search_box() if self.random() < 0.25 else [("q", self.query(scored))]
        asked += [("df", "title_t"), ("NOW", "1583000000000"), ("a", "title_t:red"), ("b", "sold_b:true")]
        asked += self.some([("q.op", "AND"), ("TZ", "Asia/Tokyo"), ("fq", self.query(False))], 0.2)
        asked += self.some([("fq", self.choice(special)), ("start", "3")], 0.15)

        order = self.choice(["id asc", "n_i desc,id asc", "kind_s asc,id desc"])
        shown = self.choice(["id", "id,*_s,tags_ss", "id,cost:price_d,at_dt", "id,*_txt,sold_b"])
        asked += [("sort", order), ("fl", shown + ",score" * scored)]
        asked += self.facets() if self.random() < 0.3 else []
        if self.random() < 0.1:
            asked += [("stats", "true"), ("stats.field", self.choice(["n_i", "price_d", "kind_s"]))]
        if self.random() < 0.1:
            asked += [("hl", "true"), ("hl.fl", "title_t"), ("hl.q", self.choice(["red", "r*", '"red hat"', "café"]))]
            asked += self.some([("hl.encoder", "html"), ("hl.tag.pre", "<b>")], 0.3)
        # For a query of nothing but this range, Solr explains the value of the field, not the score.
        if scored and self.random() < 0.1 and ("q", "price_d:[* TO *]") not in asked:
            asked += [("debug", "results"), ("debug.explain.structured", "true")]
        return "select", asked

    def update(self) -> Any:
        name = f"d{self.randint(0, 300)}"
        edits: list[dict[str, Any]] = [
            {"n_i": {"inc": 2}},
            {"n_i": {"set": "many"}},
            {"n_i": {"set": 1}, "tags_ss": {"add-distinct": ["a", "f"]}},
            {"n_i": {"set": 1}, "tags_ss": {"add": "b"}},
            {"n_i": {"set": 1}, "kind_s": {"set": None}, "_version_": self.choice([1, -1, 77])},
        ]
        deletes = [{"delete": name}, {"delete": {"query": f"n_i:{self.randint(0, 20)} AND kind_s:hat"}}]
        return self.choice([[self.document(name)], [{"id": name} | self.choice(edits)], self.choice(deletes)])


def difference(ours: Any, solrs: Any, place: str) -> str | None:
    if isinstance(ours, dict) and isinstance(solrs, dict):
        names = (ours.keys() | solrs.keys()) - {"responseHeader"}
        # Of an explanation, only the result is the same.
        names -= {"description", "details", "facet-debug"} if place.startswith(".debug") else set()
        found = (difference(ours.get(name), solrs.get(name), f"{place}.{name}") for name in sorted(names))
    elif isinstance(ours, list) and isinstance(solrs, list) and len(ours) == len(solrs):
        found = (difference(one, other, f"{place}[{at}]") for at, (one, other) in enumerate(zip(ours, solrs)))
    elif isinstance(ours, float) and isinstance(solrs, float):
        # Where all scores are 0, Solr gives Java's smallest float as the largest.
        is_same = math.isclose(ours, solrs, rel_tol=1e-3) or (ours, solrs) == (0.0, 1.4e-45)
        return None if is_same else f"{place}: {ours}, Solr {solrs}"
    else:
        is_same = ours == solrs or (ours, solrs) == (None, "NaN")
        return None if is_same else f"{place}: {ours!s:.200}, Solr {solrs!s:.200}"
    return next(filter(None, found), None)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ringwork", default="ringwork", help="the program")
    parser.add_argument("--nodes", default=",".join(f"http://127.0.0.1:81{node}0" for node in (1, 2, 3)))
    parser.add_argument("--solr", default="http://127.0.0.1:8983")
    parser.add_argument("--solr-dir", required=True, help="where Solr is installed")
    parser.add_argument("--requests", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()

    name, nodes, draw = f"beside{time.time_ns()}", options.nodes.split(","), Draw(options.seed)
    schema = f"{options.solr_dir}/server/solr/configsets/_default/conf/managed-schema.xml"
    for words in (["schema", "put", name, schema], ["index", "create", name, "--schema", name]):
        subprocess.run([options.ringwork, "search", *words, "--node", nodes[0]], check=True, stdout=subprocess.DEVNULL)
    ask(options.solr, f"/solr/admin/cores?action=CREATE&name={name}&configSet=_default")

    def differs(route: str, body: str, kind: str) -> bool:
        urls = (draw.choice(nodes), options.solr)
        ours, solrs = (ask(url, f"/solr/{name}/{route}", body, kind) for url in urls)
        found = difference(ours[1], solrs[1], "") if ours[0] == solrs[0] == 200 else None
        found = found if ours[0] == solrs[0] else f"{ours!s:.300}, Solr {solrs!s:.400}"
        if found:
            print(f"{route} {urllib.parse.unquote_plus(body):.600}\n    {found}")
        return found is not None

    stars = {"add-field-type": {"name": "trie", "class": "solr.TrieIntField"}}
    stars["add-field"] = {"name": "stars", "type": "trie"}
    different = int(differs("schema", json.dumps(stars), "application/json"))

    documents = [draw.document(f"d{number}") for number in range(250)]
    different += int(differs("update?commit=true", json.dumps(documents), "application/json"))
    for number in range(options.requests):
        scored = number < options.requests / 2
        if not scored and draw.random() < 0.1:
            different += differs("update?commit=true", json.dumps(draw.update()), "application/json")
        else:
            route, parameters = draw.search(scored)
            different += differs(route, urllib.parse.urlencode(parameters), "application/x-www-form-urlencoded")
    print(f"{different} of {options.requests} requests differ")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main())
