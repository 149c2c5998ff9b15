"""A certain mistake is an error where a change adds it, and a warning where the running system already has it."""

import pytest

from tests.support import terminal
from tiercast_core.document import altered, model, reading
from tiercast_core.host import role_types

TEXT = """schema: tiercast/2
keys: {publish: [till/, other/]}
rollout: {stages: ["label:ring=pilot", rest]}
exec: {user: support}
variables: {tls: false, limit: 10, mode: live}
notify: {chat: {url: "https://hooks.slack.com/services/a/b/c", format: slack}}
templates:
  base: {type: process, params: {user: shop, command: [base], nice: 5}}
  derived:
    like: base
    params:
      nice: 6
site_templates:
  branch:
    roles:
      shop:
        type: process
        params:
          user: shop
          command: [shop, "{port:db}"]
          environment: {MODE: live}
          start_after: [migrate]
          files:
            conf:
              template: |
                {% if tls %}tls{% endif %}
                {{ limit | int }}
                {{ "zone" ~ site.labels.get("zone", "") }}
                {{ mode | default("test") }}
      db: {type: process, params: {command: [db], ready: {tcp: 5432}}}
      migrate: {type: process, params: {command: [migrate], restart: never, ready: {done: true}}}
      till:
        type: process
        params:
          command: [till]
          settings: till/
          restart_when: {exec: [idle], give_up: 2h}
      report: {like: derived}
      signs: {type: process, params: {command: [signs, v1]}}
      idle: {like: derived}
    structure: {a: [shop, db, migrate, till, report, signs, idle]}
sites:
  b1:
    like: branch
    labels: {ring: pilot}
    servers: {a: 10.2.0.11, b: 10.2.0.12}
    exec: true
    variables:
      mode: trial
    roles:
      report: {}
      shop:
        params:
          user: tester
          environment: {DEBUG: "1"}
"""
KV_EXEC = "command: [tiercast, kv, exec, --local, --restart, --env-prefix, A_, till/, --, till]"
MISTAKES = {
    "misspelt stage": ("ring=pilot", "ring=pilto", "stages:"),
    "relabelled pilot": ("{ring: pilot}", "{ring: late}", "stages:"),
    "empty user": ("user: tester", "user:  # tester", "# tester"),
    "empty environment": ('environment: {DEBUG: "1"}', "environment:  # none", "# none"),
    "empty variable of the environment": ('{DEBUG: "1"}', "{MODE: }", "{MODE: }"),
    "empty parameter of a template": ("nice: 6", "nice:  # 6", "# 6"),
    "empty role": ("report: {}", "report:  # none", "# none"),
    "empty exec": ("exec: true", "exec:  # true", "# true"),
    "empty variable": ("mode: trial", "mode:  # trial", "# trial"),
    "no as true": ("tls: false", "tls: no", "if tls"),
    "10k as 0": ("limit: 10", "limit: 10k", "limit | int"),
    "an empty text as 0": ("limit: 10", 'limit: ""', "limit | int"),
    "None as text": ('get("zone", "")', 'get("zone")', '"zone" ~'),
    "migration without ready": (", ready: {done: true}", "", "start_after"),
    "start_after on another server": ("{a: [shop, db, migrate,", "{b: [migrate], a: [shop, db,", "start_after"),
    "restart_when under kv exec": ("command: [till]", KV_EXEC, "restart_when"),
    "misspelt folder": ("settings: till/", "settings: tills/", "settings:"),
    "withdrawn folder": ("[till/, other/]", "[other/]", "settings:"),
    "port of a role without one": (", ready: {tcp: 5432}", "", "{port:db}"),
    "command in one word": ("command: [till]", "command: [till --fast]", "till --fast"),
    "wrong format of a receiver": (", format: slack", "", "notify:"),
}


def read(text, name="system.yaml"):
    result = reading.check([reading.Source(name, text.encode())], role_types.load())
    assert result.valid, result.findings
    return result


def judge(text, running):
    """Return the severity and the line of each finding for a change from the document `running`."""
    result, lines = read(text), text.splitlines()
    resolved = altered.resolve_severities(result.findings, result.document, (read(running).document,))
    return [(one.severity, lines[one.line - 1]) for one in resolved]


def with_mistake(name):
    before, after, _line = MISTAKES[name]
    assert TEXT.count(before) == 1
    return TEXT.replace(before, after)


def test_the_correct_document_has_no_finding():
    assert read(TEXT).findings == ()


@pytest.mark.parametrize("name", MISTAKES)
def test_a_change_that_adds_the_mistake_is_rejected_with_its_line(name):
    ((severity, line),) = judge(with_mistake(name), TEXT)
    assert severity == "error"
    assert MISTAKES[name][2] in line


@pytest.mark.parametrize("name", MISTAKES)
def test_an_old_mistake_does_not_block_the_change_of_another_role(name):
    old = with_mistake(name)
    new = old.replace("[signs, v1]", "[signs, v2]").replace("other/]", "other/, signs/]")
    assert [severity for severity, _line in judge(new, old)] == ["warning"]


@pytest.mark.parametrize("name", [name for name in MISTAKES if name.startswith("empty")])
@pytest.mark.parametrize("null", ["null", "~"])
def test_a_written_null_removes_what_the_empty_key_did(name, null):
    after = MISTAKES[name][1]
    written = read(with_mistake(name).replace(after, after.replace(": ", f": {null} ", 1)))
    assert written.findings == ()
    assert model.canonical(written.document) == model.canonical(read(with_mistake(name)).document)


def test_the_last_pilot_may_close_although_a_stage_names_it():
    closed = TEXT.replace("  b1:", "  b2:").replace("10.2.", "10.3.").replace("{ring: pilot}", "{}")
    assert [severity for severity, _line in judge(closed, TEXT)] == ["warning"]


def test_a_new_site_must_not_remove_a_role_with_an_empty_key():
    added = TEXT + "  b2:\n    like: branch\n    servers: {a: 10.3.0.11}\n    roles:\n      report:\n"
    assert judge(added, TEXT) == [("error", "      report:")]


def test_a_flat_document_rejects_an_empty_key_but_not_a_null_in_json():
    flat = model.canonical(read(TEXT.replace("user: tester", "user: null")).document).decode()
    assert flat.count('"user":null') == 1
    assert read(flat, "system.json").findings == ()
    result = read(flat.replace('"user":null', '"user": '))
    assert [one.severity for one in altered.resolve_severities(result.findings, result.document)] == ["error"]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("ready: {done: true}", "ready: {after: 5s}"),
        ("restart: never, ready: {done: true}", "restart: on-failure"),
        ("[signs, v1]", "[tiercast, kv, exec, --restart, till/, --, signs]"),
    ],
)
def test_a_document_that_may_be_right_gets_only_a_warning(before, after):
    assert [severity for severity, _line in judge(TEXT.replace(before, after), TEXT)] == ["warning"]


@pytest.mark.parametrize("command", ["validate", "compile", "fmt"])
def test_no_command_turns_an_empty_key_into_a_null(tmp_path, command):
    assert terminal.Terminal(tmp_path).run(command, "-", stdin=with_mistake("empty user").encode()).exit == 3
