"""Keeps the project's former private words out of new names. The glossary and the field's literature have the usual
terms.

A word counts as a whole part of an identifier or of a file name. The remaining uses are ordinary English
or names that a release has frozen. Lower a limit when you remove some of them.
"""

import collections
import re

from tests.tidy import tree

LIMITS = {
    "asked": 98, "bent": 0, "beside": 1, "board": 0, "book": 15, "chance": 4, "contest/contests": 38,
    "courier": 0, "crew": 2, "crowd/crowds": 0, "depot": 0, "door": 0, "doubt/doubts": 57, "driven": 0,
    "duty": 0, "excused": 5, "ground": 117, "guest/guests": 2, "hands": 5, "heard": 60, "heir/heirs": 9,
    "home/homes": 21, "house": 0, "intake": 4, "judge/judged/judging": 136, "keeper": 4,
    "knock/knocks/knocked": 0, "look/looks/looking": 38, "mend/mended": 0, "news": 1, "office": 3,
    "outlook": 2, "overtaken": 8, "picture": 9, "remark/remarks": 35, "said": 15,
    "seat/seats/seated/seating": 14, "setback/setbacks": 14, "shelf": 20, "spot/spots": 4, "standing": 0,
    "stranger/strangers": 10, "talk": 5, "told": 115, "town/towns": 0, "trouble/troubles": 23,
    "way/ways": 56,
}  # fmt: skip
"""The forms of each word, and how often they may occur together."""

FROZEN = re.compile(r"tests/released/[0-9a-f]{7,8}/")
COMMENT_OR_STRING = re.compile(r'#.*|"""(?s:.*?)"""|"(?:[^"\\\n]|\\.)*+"|' r"'(?:[^'\\\n]|\\.)*+'")
ORDINARY = re.compile(r"head_?office|look(?:ing)?_?up|zoo_?keeper", re.IGNORECASE)
PART = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")


def count_name_parts(code):
    names = ORDINARY.sub(" ", COMMENT_OR_STRING.sub(" ", code))
    return collections.Counter(map(str.lower, PART.findall(names)))


def test_only_whole_parts_of_names_are_counted():
    counts = count_name_parts('told_by = Told(gateway, head_office)  # told\nprint("told")')
    assert (counts["told"], counts["way"], counts["office"]) == (2, 0, 0)


def test_no_private_word_becomes_more_frequent():
    counts = collections.Counter()
    for path in tree.python_files(*tree.PRODUCT, "distribution", "examples", "tests"):
        if not FROZEN.match(tree.place(path)):
            counts += count_name_parts(f"{path.stem}\n{path.read_text(encoding='utf-8')}")
    totals = {forms: sum(counts[form] for form in forms.split("/")) for forms in LIMITS}
    assert {forms: total for forms, total in totals.items() if total > LIMITS[forms]} == {}
