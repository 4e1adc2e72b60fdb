"""The tree, the tally and the value diff, compared with naive versions."""

import re
from collections import defaultdict
from random import Random

import pytest

from revstore_commands.ctl import line_diff
from revstore_commands.ctl.queries import tally
from revstore_commands.ctl.queries.usage_tree import Shape, TreeBuilder
from revstore_commands.ctl.rendering import diff_values
from revstore_commands.render import indented


def totals(node):
    return [node.keys, node.live_bytes, node.history_versions, node.history_bytes]


def check_node(node, rows, shape, depth):
    """Compare a node with the rows that it should cover."""
    sums = [
        sum(row[1] > 0 for row in rows),
        *(sum(r[i] for r in rows) for i in (1, 2, 3)),
    ]
    assert totals(node) == sums
    groups = defaultdict(list)
    for row in rows if depth and not node.is_key else ():
        pattern = b".{%d,}?" % (len(node.prefix) + 1) + re.escape(shape.separator)
        match = re.match(pattern, row[0], re.DOTALL)
        groups[(match[0], False) if match else (row[0], True)].append(row)
    ranked = sorted(groups, key=lambda name: -sum(r[1] + r[3] for r in groups[name]))
    assert [(child.prefix, child.is_key) for child in node.children] == ranked[
        : shape.top
    ]
    for child in node.children:
        check_node(child, groups[child.prefix, child.is_key], shape, depth - 1)
    hidden = ranked[shape.top :]
    assert (node.rest.entries if node.rest else 0) == len(hidden)
    if hidden:
        check_node(
            node.rest, [row for name in hidden for row in groups[name]], shape, 0
        )


@pytest.mark.parametrize("seed", range(25))
def test_the_tree_has_the_largest_children_and_exact_totals(seed):
    """For any keys and shape, the streamed tree equals one built by grouping."""
    random = Random(seed)
    prefix = random.choice([b"", b"/", b"a"])
    shape = Shape(
        random.randrange(5), random.randint(1, 4), random.choice([b"/", b"a/"])
    )
    names = (
        bytes(random.choices(b"ab//\xff", k=random.randrange(7))) for _ in range(80)
    )
    rows = [
        (key, random.randrange(3) * 7, versions := random.randint(1, 9), 3 * versions)
        for key in sorted({prefix + name for name in names} - {b""})
    ]
    tree = TreeBuilder(prefix, shape)
    for row in rows:
        tree.add(*row)
    usage = tree.finish(1, 1, [])
    check_node(usage.root, rows, shape, shape.depth)
    rewritten = sorted(rows, key=lambda row: -row[2])[: shape.top]
    assert [node.prefix for node in usage.most_rewritten] == [
        row[0] for row in rewritten
    ]


@pytest.mark.parametrize("buffer_bytes", [0, 500, 1 << 20])
def test_the_tally_does_not_depend_on_when_it_spills(buffer_bytes, monkeypatch):
    """A key's last live size wins, and all its other versions are history."""
    monkeypatch.setattr(tally, "BUFFER_BYTES", buffer_bytes)
    with tally.open_tally() as counted:
        for key, size, live in [
            *((b"b", 5, 5), (b"a", 2, 2), (b"c", 9, None), (b"b", 7, 7)),
            *((b"a", 1, 0), (b"b", 3, None)),
        ]:
            counted.add(key, size, live)
        assert list(counted.rows()) == [
            (b"a", 0, 2, 3),
            (b"b", 7, 2, 8),
            (b"c", 0, 1, 9),
        ]


def patch(old, lines):
    """Apply a unified diff, checking its line numbers and context."""
    new, at = [], 0
    for line in lines:
        if header := re.match(r"@@ -(\d+)(,0)?", line):
            start = int(header[1]) - (not header[2])
            new, at = new + old[at:start], start
            continue
        if line[0] != "+":
            assert old[at] == line[1:]
            at += 1
        if line[0] != "-":
            new.append(line[1:])
    return new + old[at:]


@pytest.mark.parametrize("limits", [(0, 0), (0, 4000), (4000, 0)])
def test_a_value_diff_turns_the_old_text_into_the_new(limits, monkeypatch):
    """Trimming and the fallback for long changes keep the diff valid."""
    monkeypatch.setattr(line_diff, "SHORTEST_LINES_MAX", limits[0])
    monkeypatch.setattr(line_diff, "COMPARISONS_MAX", limits[1])
    for seed in range(300):
        random = Random(seed)
        words = ["a", "b", "@@ -1 c", *map(str, range(seed % 2 * 40))]
        old = random.choices(words, k=random.randrange(30))
        new = list(old)
        for _ in range(random.randrange(6)):
            at = random.randint(0, len(new))
            new[at : at + random.randrange(3)] = random.choices(
                words, k=random.randrange(3)
            )
        texts = (
            "".join(f"{line}\n" for line in lines).encode() for lines in (old, new)
        )
        assert patch(old, diff_values(*texts)) == new, seed


@pytest.mark.parametrize("count", [5000, pytest.param(250_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("period", [7, 1_000_000])
def test_distant_changes_give_a_short_diff(period, count):
    """The lines between them can be unique or repetitive."""
    middle = "".join(f"{n % period}\n" for n in range(count))
    lines = line_diff.diff_texts(f"a\n{middle}b\n", f"b\n{middle}a\n")
    assert [line for line in lines if line[0] in "+-"] == ["-a", "+b", "-b", "+a"]


def test_a_hard_diff_keeps_the_easy_part():
    """Thousands of changes do not make the lines after them count as replaced."""
    random = Random(1)
    unique = list(map(str, range(1000)))
    old, new = (random.choices("abc", k=2000) + unique + [end] for end in "ab")
    lines = line_diff.diff_texts("\n".join(old), "\n".join(new))
    assert patch(old, lines) == new
    assert not any(line[1:] == "500" for line in lines)


def test_only_the_changed_part_of_a_diff_is_limited(monkeypatch):
    """Past the limit, the lines from the first change to the last count as replaced."""
    monkeypatch.setattr(line_diff, "SHORTEST_LINES_MAX", 0)
    monkeypatch.setattr(line_diff, "COMPARISONS_MAX", 6)
    for middle, expected in (("m", "-a +b -b +a"), ("mn", "-a -m -n -b +b +m +n +a")):
        old, new = ("\n".join(f"xxx{a}{middle}{b}yyy") for a, b in ("ab", "ba"))
        lines = line_diff.diff_texts(old, new)
        assert [line for line in lines if line[0] in "+-"] == expected.split()


def test_json_is_compared_by_field_without_hiding_any_change():
    """Numbers keep their digits, and a change of white space alone is still shown."""
    changed = diff_values(b'{"a":1,"b":0.10}', b'{"a":1,"b":0.1}')
    assert [line for line in changed if line[0] in "+-"] == [
        '-  "b": 0.10',
        '+  "b": 0.1',
    ]
    assert diff_values(b"[1]", b"[ 1]") == ["@@ -1 +1 @@", "-[1]", "+[ 1]"]
    assert diff_values(b"a", b"a\n") == ["@@ -1 +1,2 @@", " a", "+"]
    assert diff_values(b"[" * 100_000, b"a")[-1] == "+a"
    assert diff_values(b"a", b"\xff") is diff_values(b"\0", b"a") is None


@pytest.mark.parametrize("head", [b"", b'"\\"%s",' % (b"]" * 200)])
def test_deep_json_is_not_indented_without_bound(head, monkeypatch):
    """A value of 1.5 MB could grow to over a gigabyte; strings cannot hide the depth."""
    monkeypatch.setattr(indented, "INDENTATION_BYTES_MAX", 10_000)
    value = b"[" + head + b"[" * 100 + b"1," * 100 + b"1" + b"]" * 101
    assert indented.render(b"", value, False).content == value.decode()
