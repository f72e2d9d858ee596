"""Writes random tables with Python's csv module in each dialect, damages half of them, and loads them into a node.

A table is read back equal, or it is refused with its line. For a damaged one, Python's strict reader says what is equal.

    tables.py PROGRAM URL [TABLES [SEED]]
"""

import csv
import http.client
import io
import json
import random
import re
import subprocess
import sys
from collections import Counter
from urllib.parse import urlencode

PROGRAM, NODE = sys.argv[1:3]
TABLES, SEED = map(int, (sys.argv[3:] + ["600", "1"][len(sys.argv) - 3 :]))
PIECES = [*"ab7 ,;\t|\"'\\^\n", "\r\n", "\r", '""', "é", "😀", "\\n", "\\N", "89014103211118510720"]
connection = http.client.HTTPConnection(NODE.removeprefix("http://"), timeout=60)


def ask(path, body=None, kind="application/json"):
    connection.request("GET" if body is None else "POST", f"/solr/tables/{path}", body, {"content-type": kind})
    answer = connection.getresponse()
    return answer.status, json.load(answer)


def draw_dialect(draw):
    """Python's options, and the parameters that say the same."""
    options = {"delimiter": draw.choice(",,;\t|"), "lineterminator": draw.choice(["\n", "\r\n", "\r"])}
    parameters = {"separator": options["delimiter"]} if options["delimiter"] == "|" or draw.random() < 0.3 else {}
    quote, escape = draw.choice("\"\"'"), draw.choice([None, None, "\\", "^"])
    if escape:
        parameters["escape"] = escape
    if escape and draw.random() < 0.5:
        return options | {"quoting": csv.QUOTE_NONE, "quotechar": None, "escapechar": escape}, parameters

    if escape or quote != '"':
        parameters |= {"encapsulator": quote, "separator": options["delimiter"]}
    quoting = draw.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    options |= {"quoting": quoting, "quotechar": quote, "escapechar": escape}
    return options | {"doublequote": not escape or draw.random() < 0.5}, parameters


def written(rows, options):
    """Older versions of Python protect only the line ends that the dialect has, so each row is written with both."""
    lines = []
    for row in rows:
        csv.writer(line := io.StringIO(), **options | {"lineterminator": "\r\n"}).writerow(row)
        lines.append(line.getvalue()[:-2] + options["lineterminator"])
    return lines


def damaged(text, options, draw):
    special = [options["delimiter"], "\n", *filter(None, [options["quotechar"]] * 2 + [options["escapechar"]])]
    place = draw.randrange(len(text))
    places = [place for place, letter in enumerate(text) if letter in special]
    lost = draw.choice(places or [place])
    return draw.choice([text[:place], text[:place] + draw.choice(special) + text[place:], text[:lost] + text[lost + 1 :]])


def read_by_python(text, options):
    """The rows, or None if the text is no table."""
    # After an escaped line end, Python needs a real one. It must not complete an escape.
    escapes = len(text) - len(text.rstrip(options["escapechar"] or ""))
    text += "" if escapes % 2 else "\n"
    try:
        rows = list(csv.reader(io.StringIO(text, newline=""), **options | {"doublequote": True, "strict": True}))
    except csv.Error:
        return None
    rows = [row for row in rows if "".join(row).strip()]
    return rows if all(len(row) == len(rows[0]) for row in rows) else None


def has_other_rules(text, options):
    """Damage can make what Python reads differently: spaces beside a quote, a carriage return in a dump, and escapes such as \\n."""
    quote, escape = options["quotechar"], options["escapechar"]
    spaces = "[ ]" if options["delimiter"] == "\t" else "[ \t]"
    edge = f"[{options['delimiter']}\r\n]"
    if quote and re.search(f"{edge}{spaces}+{quote}|{quote}{spaces}+({edge}|$)", text):
        return True
    if escape == "\\" and not quote and options["lineterminator"] != "\r" and re.search("\r(?!\n)", re.sub(r"(?s)\\.", "x", text)):
        return True
    return bool(escape) and any(letter in "nrtbfuvN0" for letter in re.findall(f"\\{escape}(.)", text, re.DOTALL))


def load(text, parameters, draw):
    """Returns the reason for a refusal."""
    encoding = draw.choice(["utf-8", "utf-8-sig", "utf-16"])
    if not parameters and draw.random() < 0.3:
        command = [PROGRAM, "search", "add", "tables", "-", "--node", NODE]
        done = subprocess.run(command, input=text.encode(encoding), capture_output=True, check=False)
        return done.stderr.decode() if done.returncode else None

    status, answer = ask("update?" + urlencode(parameters), text.encode(encoding), "text/csv")
    assert status in (200, 400), answer
    return answer["error"]["msg"] if status == 400 else None


def check(number):
    draw = random.Random(f"{SEED}/{number}")
    options, parameters = draw_dialect(draw)
    names = ["id", *(f"c{column}_s" for column in range(draw.randint(1, 4)))]
    rows = [
        [f"{SEED}-{number}-{row}-", *("".join(draw.choices(PIECES, k=draw.randrange(5))) for _ in names[1:])]
        for row in range(draw.randint(1, 6))
    ]
    header, *lines = written([names, *rows], options)
    text, is_damaged = header + "".join(lines), draw.random() < 0.5
    if is_damaged:
        text = header + damaged("".join(lines), options, draw)
        if has_other_rules(text, options):
            return "damaged, with other rules than Python's"
        rows = (read := read_by_python(text, options)) and read[1:]

    context = f"table {number}, {parameters}: {text!r}"
    if refusal := load(text, parameters, draw):
        assert is_damaged and re.search(r"line \d+: ", refusal), f"{context} is refused: {refusal}"
        return "damaged and refused"

    assert rows is not None, f"{context} is accepted"
    for row in {row[0]: row for row in rows}.values():
        found = ask("get?" + urlencode({"id": row[0], "fl": ",".join(names)}))[1]["doc"]
        assert found == {name: value for name, value in zip(names, row, strict=True) if value}, f"{context}: {found}"
    return "damaged and equal" if is_damaged else "equal"


subprocess.run([PROGRAM, "search", "index", "create", "tables", "--node", NODE], check=True)
outcomes = Counter(map(check, range(TABLES)))
assert len(outcomes) == 4, outcomes
print("tables:", ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items())))
