"""`kv render` without `--watch`, its templates and its file, and `kv watch --initial`."""

import contextlib
import os
import pathlib
import re
import signal
import stat
import struct

import pytest

from tests.support import manual, source_documents, terminal
from tiercast import errors
from tiercast.api import base, kv, secrets, services
from tiercast.common import key_secrets
from tiercast.connection import local_socket
from tiercast_cli.keys.render import output_file, renderer, similar_prefix, snapshot, template
from tiercast_core.document import planned_services, render_check
from tiercast_core.document.compiler import sandbox

Verb = base.Verb
SECRETS = {"/kv/app/db/password": b"hunter2"}
(MARKER,) = key_secrets.to_markers(dict.fromkeys(SECRETS, f"s{key_secrets.SECRET}"))


class Data:
    """A `functions.Reader` with fixed content. Like a server, it returns the published part of a prefix."""

    def __init__(self, keys, instances=(), published="/"):
        self.keys, self.instances, self.published, self.reads = keys, instances, published, 0

    def look_up_service(self, name):
        return planned_services.look_up_name(name, ["shop", "elsewhere"], [])

    def find_unknown_sites(self, sites):
        return [(f"there is no site {sites}", "")]

    def read_place(self):
        return "b001-a", "b001"

    def read_keys(self, selection):
        self.reads += 1
        if not selection.name.startswith(self.published) and not selection.contains(self.published):
            raise errors.UsageError(f"{selection.name} is not published")
        return {key: value for key, value in self.keys.items() if selection.contains(key)}

    def read_secrets(self, folder, entries):
        return {key: value for key, value in SECRETS.items() if key in entries and key.startswith(folder)}

    def has_keys(self, selection):
        return any(map(selection.contains, self.keys))

    def is_empty(self, selection):
        return not self.has_keys(selection)

    def read_services(self, site):
        return services.ServiceList(services=self.instances)


def render(text, **keys):
    return template.render("t.j2", text, Data({f"/kv/{key}": value for key, value in keys.items()}))


def listing(revision, **keys):
    items = tuple(kv.Item(key=f"/kv/{key}", value=value, mod_revision=revision) for key, value in keys.items())
    return kv.Ranged(revision=revision, items=items)


@pytest.fixture
def cli(tmp_path, monkeypatch):
    cli = terminal.Terminal(tmp_path)
    cli.environment["PATH"] = os.defpath
    cli.system.answers[Verb.KV_GET] = listing(7, a="new")
    (folder := tmp_path / "etc").mkdir()
    monkeypatch.chdir(folder)
    (folder / "t.j2").write_text("{{ key('a') }}")
    (folder / "out").write_text("old")
    cli.folder, cli.file = folder, folder / "out"
    cli.render = lambda *arguments: cli.run("kv", "render", "t.j2", "out", *arguments)
    return cli


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{{ key('a') }} {{ key('/kv/a') }} {{ key('none', 5) + 1 }} {{ key('empty', 'x') }}.", "1 1 6 ."),
        ("{% for name, value in keys('p').items() %}\n{{ name }}={{ value }}\n{% endfor %}\n", "1=y\n2=x\n"),
        ("{{ key('p' ~ key('a')) }} {{ keys('none/') | length }}", "y 0"),
    ],
)
def test_a_template_reads_keys(text, expected):
    assert render(text, a=b"1", empty=b"", p2=b"x", p1=b"y").text == expected


@pytest.mark.parametrize(
    ("expression", "expected", "has_secrets"),
    [
        ("keys('app/') | tojson", '{"db/password": "hunter2", "port": "80"}', True),
        ("keys('app').values() | join", "hunter280", True),
        ("keys('app/db/pass').word", "hunter2", True),
        ("key('app/db/password', '')", "hunter2", True),
        ("dirs('app') | join ~ key('app/port') ~ key('app/db/user', '')", "db80", False),
    ],
)
def test_a_template_gets_the_secrets_that_the_folder_declares(expression, expected, has_secrets):
    result = template.render("t.j2", f"{{{{ {expression} }}}}", Data({MARKER: b"", "/kv/app/port": b"80"}))
    assert (result.text.replace(" ", ""), result.has_secrets) == (expected.replace(" ", ""), has_secrets)


@pytest.mark.parametrize("expression", ["x | int", "x | upper | int > 0", "key(x)", "keys(x) | length", "env(x[1:])"])
def test_no_message_quotes_a_secret(expression):
    try:
        text = f"{{% set x = key('app/db/password') %}}{{{{ {expression} }}}}"
        result = template.render("t.j2", text, Data({MARKER: b""}))
        messages = (*result.warnings, *result.empty_prefixes)
    except template.TemplateError as error:
        messages = error.message, error.hint
    assert "unter" not in " ".join(messages).lower()


@pytest.mark.parametrize("options", [(), ("--local",)])
def test_a_secret_that_the_template_cannot_get_keeps_the_old_file(cli, monkeypatch, options):
    types = (kv.Item(key=MARKER),)
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=7, items=(), types=types)
    cli.system.answers[Verb.REVEAL_FOLDER] = secrets.Folder(state="1", values=())
    local = kv.LocalKeys(generation=1, revision=7, age_s=0, types=types)
    monkeypatch.setattr(local_socket, "read_published_keys", lambda *_, **__: local)
    (cli.folder / "t.j2").write_text("{{ keys('app/') }}")
    done = cli.render(*options)
    assert (done.exit, "app/db/password" in done.stderr, cli.file.read_text()) == (3, True, "old")


def test_an_unchanged_file_with_secrets_is_closed_to_others_despite_its_access_control_list(tmp_path):
    entries = ((1, 6, -1), (2, 4, 1234), (4, 4, -1), (16, 4, -1), (32, 4, -1))  # owner, a user, group, mask, others
    (file := tmp_path / "out").write_text("hunter2")
    file.chmod(0o644)
    with contextlib.suppress(OSError):  # not every file system has such lists
        acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *one) for one in entries)
        os.setxattr(file, "system.posix_acl_access", acl)
    (output := output_file.OutputFile(file)).has_secrets = True
    with output.stage(b"hunter2") as new:
        new.install(False)
    assert stat.S_IMODE(file.stat().st_mode) == 0o640


def test_a_template_gets_only_the_ready_instances_of_a_template():
    instances = tuple(
        services.Service(role=role, like=like, server="s", address="10.0.0.1", port=80, state=state, site="b")
        for role, like, state in (("a", "shop", "ready"), ("b", "shop", "down"), ("c", "db", "ready"))
    )
    text = "{% for one in services('shop') %}{{ one.role }} {{ one.address }}:{{ one.port }}{% endfor %}"
    assert template.render("t.j2", text, Data({}, instances)).text == "a 10.0.0.1:80"


@pytest.mark.parametrize("value", ["{{ 7 * 7 }} {% x %}", "{address:DB} {port:db} {secret_value:X} {site}"])
def test_a_value_is_only_data(value):
    result = render("{{ key('a') }}|{{ key('a') | lower }}|{{ key('a') | urlencode }}", a=value.encode())
    plain, lower, encoded = result.text.split("|")
    assert (plain, lower, "{" in encoded, result.warnings) == (value, value.lower(), False, ())


def test_the_largest_value_fits_into_a_file():
    assert len(render("{{ key('a') | trim }}", a=b"x" * 1536 * 1024).text) == 1536 * 1024


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("{{ key('none') | default('x') }}", "/kv/none does not exist"),
        ("{{ key('binary') }}", "/kv/binary is not UTF-8"),
        ("{{ keys('bin') }}", "/kv/binary is not UTF-8"),
        ("{{ key() }}", "wrong arguments"),
        ("{{ key(nothing) }}", "'nothing' is not defined"),
        ("{{ ('{}' | fromjson).weight }}", "a value has no field 'weight'"),
        ("{{ key('') }}", "must not be empty"),
        ("{{ keys('/acks/') }}", "no snapshot"),
        ("{{ role.name }}", "'role' is not defined"),
        ("{{ site._read }}", "not defined"),
        ("{{ key._counts_steps }}", "not defined"),
        ("{{ env('NONE') }}", "NONE is not set"),
        ("{{ '{' | fromjson }}", "as JSON"),
        ("{{ ('[' * 60000) | fromjson }}", "as JSON"),
        (r"""{{ '"\\ud800"' | fromjson }}""", "as JSON"),
        ("{{ 'a!==' | b64decode }}", "not base64"),
        ("{{ '/w==' | b64decode }}", "not UTF-8"),
        (
            "{% set a = 'x' * 4000000 %}{% set b %}{% for _ in range(14) %}{{ a }}{% endfor %}{% endset %}{{ b }}",
            "too large",
        ),
        ("{{ 1 | nothing }}", "unknown filter"),
        ("{% if %}", "expression"),
        ("{% include 'other' %}", "cannot include"),
        ("{{ key.__class__ }}", "not defined"),
        ("{{ 'x' * 10**9 }}", "too large"),
        ("{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}", "too many"),
    ],
)
def test_an_error_names_its_line(line, reason):
    with pytest.raises(template.TemplateError, match=rf"^t\.j2, line 2: .*{reason}"):
        render(f"first\n{line}\n", binary=b"\xff")


def test_the_text_false_as_a_condition_causes_a_warning():
    assert "line 1" in render("{% if key('a') %}on{% endif %}", a=b"false").warnings[0]


@pytest.mark.parametrize("value", ["512M", "1,000", "\ufeff1000", "ten"])
@pytest.mark.parametrize("expression", ["key('a') | int", "key('a', 5) | float", "key('none', key('a')) | trim | int"])
def test_stored_text_that_is_no_number_is_an_error(expression, value):
    with pytest.raises(template.TemplateError, match="to a number"):
        render(f"{{{{ {expression} }}}}", a=value.encode())


NUMBER = "{% macro number() %}{{ N }}{% endmacro %}"
WRAP = "{% macro wrap() %}<{{ caller() }}>{% endmacro %}"
ONLY_TESTED = [
    "{% if N > 0 %}{{ N }}{% else %}none{% endif %}",
    "{{ N == 0 }} {{ 0 != N }} {{ -1 < N <= N }} {{ N >= 1.50 }} {{ N in [0, 1] }} {{ 0 not in [N] }} {{ [N] < [1] }}",
    "{{ N is even }} {{ N is number }} {{ N is integer }} {{ N is float }} {{ N is iterable }} {{ N is gt 1 }}",
    "{{ N is divisibleby 2 }} {{ 1 is gt(N) }} {{ N is in [0] }} {{ N is none }} {{ N is defined }} {{ N | bool }}",
    "{{ N or 5 }} {{ not N }} {{ 'a' if N else 'b' }} {{ N | default(7, true) }} {{ 1 if N and 1 else 2 }}",
    "{{ (N * 1024 + 1) // 2 > 3 }} {{ -N < 1 }} {{ N % 2 == 0 }} {{ N | abs | round | float | int < 1 }}",
    "{{ N | string == '0' }} {{ N ~ 'M' == '0M' }} {{ '%d%s' % (N, 'x') == '0x' }} {{ N | string in '10.0' }}",
    "{{ [N, 2] | max }} {{ [N, 3] | select | list }} {{ [N, 3] | reject('lt', 1) | join }}",
    "{{ [N, N] | unique | count }}",
    "{{ [{'n': 'a', 'w': 2}, {'n': 'b', 'w': N}] | sort(attribute='w') | map(attribute='n') | join }}",
    "{{ [{'n': 'a', 'w': 2}, {'n': 'b', 'w': N}] | selectattr('w', 'gt', 0) | map(attribute='n') | join }}",
    "{% set n = N %}{% set line = 'limit ' ~ n %}{% set data = {'n': n} | tojson %}{% if n %}{{ line }}{% endif %}.",
    "{% set all = namespace(sum=0) %}{% for n in [N, 2] %}{% set all.sum = all.sum + n %}{% endfor %}{{ all.sum > 1 }}",
    "{% for n in [N, 2] if n %}{{ n }}{% endfor %}{% with n = N %}{{ n < 1 }}{% endwith %}",
    "{% macro limit(n) %}{% if n > 0 %}{{ n }}{% endif %}{% endmacro %}{{ limit(N) }}{{ limit(n=3) }}",
    NUMBER + "{{ number() | trim | int > 0 }} {{ number() | length > 5 }}",
    WRAP + "{% set text %}{% call wrap() %}{{ N }}{% endcall %}{% endset %}{{ text == '<0>' }}",
]
REACHING_THE_FILE = [
    *(
        "{{ " + expression + " }}"
        for expression in (
            *("N", "N + 1", "-N", "5 / N", "N and 1", "N | abs", "N | round", "N | string | upper", "N | default(1)"),
            *("N ~ ''", "'%d' % N", "'%(n)s' % {'n': N}", "'%s' | format(N)", "'ab' | replace('a', N)", "'x' * N"),
            *("[N]", "[N] | join", "[N, 1] | min", "{'a': [N]} | tojson", "{N: 1} | tojson", "{'a': N} | urlencode"),
            *("{'a': N}.values() | join", "[1][N]", "{0: 1}[N]", "{0: 1}.get(N)", "'abc'[N:]", "range(N) | length"),
            *("key('x' ~ N, '')", "key('none', N)", "(N | string).strip()", "N | string | length", "'x' | int(N)"),
        )
    ),
    "{% if N == 0 %}{{ N }}{% endif %}",
    "{% for n in [N] %}{{ loop.cycle(n) }}{% endfor %}",
    "{% for digit in N | string %}x{% endfor %}",
    "{% set text | trim %} {{ N }}{% endset %}{{ text }}",
    "{% filter upper %}{{ N }}{% endfilter %}",
    "{% autoescape true %}{{ N }}{% endautoescape %}",
    "{% autoescape true %}" + NUMBER + "{{ number() }}{% endautoescape %}",
    NUMBER + "{{ number() | int }}",
    WRAP + "{% call wrap() %}{{ N }}{% endcall %}",
]


@pytest.mark.parametrize("name", ["int", "float"])
@pytest.mark.parametrize("text", ONLY_TESTED)
def test_a_failed_conversion_that_is_only_compared_or_tested_counts_as_0_with_a_warning(text, name):
    text = text.replace("N", f"(key('a') | {name})")
    result = render(text, a=b"off")
    assert result.text == render(text, a=b"0").text
    assert ["converts 'off' to 0" in warning for warning in result.warnings] == [True]


@pytest.mark.parametrize("text", REACHING_THE_FILE)
def test_a_failed_conversion_that_reaches_the_file_is_an_error_of_its_own_line(text):
    with pytest.raises(template.TemplateError, match=r"^t\.j2, line 2: .*cannot convert 'off' to a number"):
        render("first\n{% set N = key('a') | int %}\n" + text, a=b"off")


def test_a_loop_can_skip_the_values_that_are_no_numbers():
    text = "{% for n in keys('p').values() | map('int') if n > 0 %}{{ n }} {% endfor %}"
    assert render(text, p1=b"4", p2=b"off", p3=b"6").text == "4 6 "


@pytest.mark.parametrize("name", ["server", "site", "env", "dirs"])
@pytest.mark.parametrize(
    "text",
    [
        *(
            "{% if false %}" + assignment + "{% endif %}{{ X | default('own') }}"
            for assignment in (
                *("{% set X = 1 %}", "{% set a, (b, X) = 1, (2, 3) %}", "{% set X %}1{% endset %}"),
                *("{% for a, X in [] %}{% endfor %}", "{% with X = 1 %}{% endwith %}", "{% macro X() %}{% endmacro %}"),
                *("{% macro m(X) %}{% endmacro %}", "{% call(X) m() %}{% endcall %}"),
                "{% for X in [] %}{{ X.name }}{{ X('a') }}{% endfor %}",
            )
        ),
        *(
            "{% if false %}{% set X = 1 %}{% endif %}" + test
            for test in (
                *("{{ X | d('own') }}", "{{ 1 if X is defined else 'own' }}", "{{ 'own' if X is undefined }}"),
                *("{{ (X if true else 1) | default('own') }}", "{{ nothing | default(X) | default('own') }}"),
                *("{{ [X, 'own'] | select('defined') | first }}", "{% set a = X %}{{ a | default('own') }}"),
                "{% macro m(a) %}{{ a | default('own') }}{% endmacro %}{{ m(X) }}",
            )
        ),
        "{% set X = X | default('own') %}{{ X }}",
    ],
)
def test_a_provided_name_that_a_template_assigns_and_tests_is_its_own(text, name):
    assert render(text.replace("X", name)).text == "own"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{{ server | default('own') }}", "b001-a"),
        ("{% if false %}{% set site = 1 %}{% endif %}{{ site }}", "b001"),
        ("{% if false %}{% set site = 1 %}{% endif %}{{ site.name if site is defined }}", "b001"),
        ("{% if false %}{% set server = 1 %}{% endif %}{{ server['name'] if server is defined }}", "b001-a"),
        ("{% set server = server | default('own') %}{{ server.name }}", "b001-a"),
        ("{% macro m(site) %}{{ site.name }}{% endmacro %}{{ m(site) if site is defined }}", "b001"),
        ("{% set env = env('NONE', 'x') if env is defined else 'own' %}{{ env }}", "x"),
        ("{% for dirs in dirs('') if dirs is defined %}{% endfor %}{{ dirs is defined }}", "true"),
        ("{% macro m(server) %}{{ server | default('own') }}{% endmacro %}{{ m() }} {{ server }}", "own b001-a"),
        ("{% set site = site | default('own') %}{{ site }} {{ server.name }}", "own b001-a"),
    ],
)
def test_any_other_template_gets_the_provided_names(text, expected):
    assert render(text).text == expected


@pytest.mark.parametrize(
    ("expression", "expected", "warnings"),
    [
        ("key('empty') | int", "0", 1),
        ("key('empty', '') | int", "0", 1),
        ("key('none', '') | int", "0", 0),
        ("key('none', default='off') | trim | int", "0", 0),
        ("key('none', none) | int", "0", 0),
        ("keys('').get('none', '') | int", "0", 0),
        ("keys('').get('none') | int", "0", 1),
        ("key('empty') | int(7)", "7", 0),
        ("key('a') | int(default=7)", "7", 0),
        ("' 12\\n' | int + '1.9' | int + 'ff' | int(base=16)", "268", 0),
        ("keys('a/*') | length", "0", 1),
        ("dirs('*') | length", "0", 1),
    ],
)
def test_a_mistake_causes_a_warning_and_a_default_does_not(expression, expected, warnings):
    result = render(f"{{{{ {expression} }}}}", empty=b"", a=b"512M")
    assert (result.text, len(result.warnings)) == (expected, warnings)


@pytest.mark.parametrize("expression", ["dirs('apps') | join", "keys('apps/shop/') | join", "key('apps/shop/port', 1)"])
def test_keys_from_etcd_that_a_template_misses_cause_a_warning(expression):
    text, imported = f"{{{{ {expression} }}}}", {"/kv//apps/shop/port": b"80"}
    (warning,) = template.render("t.j2", text, Data(imported)).warnings
    assert "/kv//apps has keys; keys from etcd keep their leading slash, so add --key-prefix /kv//" in warning
    assert not template.render("t.j2", text, Data(imported), key_prefix="/kv//").warnings
    assert not template.render("t.j2", text, Data({**imported, "/kv/apps/other": b""})).warnings


def test_the_error_about_a_missing_key_points_to_the_keys_from_etcd():
    with pytest.raises(template.TemplateError) as caught:
        template.render("t.j2", "{{ key('apps/port') }}", Data({"/kv//apps/port": b"80"}))
    assert "--key-prefix /kv//" in caught.value.hint


INSTANCES = (
    services.Service("shop1", "shop", "a", "fd00::1", 80, "ready", "b001"),
    services.Service("shop", "", "a", "10.0.0.3", 81, "ready", "b001"),
    services.Service("till", "", "b", "10.0.0.2", 82, "ready", "b001"),
    services.Service("worker", "", "b", "10.0.0.2", None, "ready", "b001"),
    services.Service("idle", "", "b", "10.0.0.2", 83, "down", "b001"),
)


@pytest.mark.parametrize(
    ("name", "expected", "warning"),
    [
        ("shop", "[fd00::1]:80", ""),
        ("till", "10.0.0.2:82", ""),
        ("idle", "", ""),
        ("elsewhere", "", ""),
        ("shopp", "", "did you mean 'shop'?"),
        ("tills", "", "did you mean 'till'?"),
        ("elsewere", "", "did you mean 'elsewhere'?"),
    ],
)
def test_services_are_found_by_template_or_role_and_an_unknown_name_causes_a_warning(name, expected, warning):
    text = f"{{{{ services('{name}') | join(attribute='endpoint') }}}}"
    result = template.render("t.j2", text, Data({}, INSTANCES))
    assert (result.text, [one.rpartition("; ")[2] for one in result.warnings]) == (expected, [warning] * bool(warning))


def test_an_unknown_site_causes_a_warning():
    assert "no site nroth" in render("{{ services('shop', site='nroth') | length }}").warnings[0]


@pytest.mark.parametrize("field", ["port", "port + 1", "endpoint", "Address"])
def test_an_error_about_an_instance_names_it(field):
    text = f"{{% for one in services('worker') %}}{{{{ one.{field} }}}}{{% endfor %}}"
    with pytest.raises(template.TemplateError, match="the instance worker on b has no"):
        template.render("t.j2", text, Data({}, INSTANCES))


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("(key('one/json') | fromjson).a[0] + 1", "2"),
        ("key('one/json') | fromjson | join(',')", "a,b"),
        ("'ü?>' | b64encode ~ 'w7w_\\nPg' | b64decode", "w7w/Pg==ü?>"),
        ("(dirs('') + dirs('one') + dirs('/kv/')) | join(',')", "one,one-b,x,app,other"),
        ("env('A') ~ env('B', 'b') ~ key('/kv/other/a')", "ab3"),
        ("server.name ~ site ~ (site == 'b001') ~ (site in ['b002'])", "b001-ab001truefalse"),
    ],
)
def test_the_functions_that_templates_of_confd_need(expression, expected):
    keys = {"app/one/json": b'{"b": null, "a": [1]}', "app/one/x/y": b"", "app/one-b/z": b"", "other/a": b"3"}
    data = Data({f"/kv/{name}": value for name, value in keys.items()})
    assert template.render("t.j2", f"{{{{ {expression} }}}}", data, {"A": "a"}, "/kv/app/").text == expected


HOSTS = {f"/kv/hosts/h{n}/{field}": b"1" for n in range(1000) for field in ("address", "port")[: 1 + n % 2]}


@pytest.mark.parametrize(
    "expression",
    [
        "name ~ '/port' in hosts",
        "not (name ~ '/port') not in hosts.keys()",
        "(name ~ '/port') is in names",
        "name ~ '/port' in keys('hosts/')",
        "'port' in keys('hosts/' ~ name ~ '/')",
        "key('hosts/' ~ name ~ '/port', '')",
        "hosts is defined and hosts | length and has_port(hosts, name)",
    ],
)
def test_the_work_and_the_requests_of_a_loop_do_not_grow_with_the_square_of_the_keys(monkeypatch, expression):
    monkeypatch.setattr(sandbox, "STEPS", 1000)
    text = (
        "{% macro has_port(all, name) %}{{ all.get(name ~ '/port', '') }}{% endmacro %}"
        "{% set hosts = keys('hosts/') %}{% set names = hosts | list %}"
        f"{{% for name in dirs('hosts') if {expression} %}}x{{% endfor %}}"
    )
    data = Data(HOSTS)
    assert (len(template.render("t.j2", text, data).text), data.reads <= 2) == (500, True)


def test_many_separate_keys_of_one_folder_are_read_together():
    data = Data(HOSTS)
    text = "{% for n in range(1000) %}{{ key('hosts/h' ~ n ~ '/port', '') }}{% endfor %}"
    assert (len(template.render("t.j2", text, data).text), data.reads < 40) == (500, True)


def test_a_key_that_is_not_published_is_not_taken_for_missing_after_its_prefix_was_read():
    with pytest.raises(errors.UsageError):
        template.render("t.j2", "{{ keys('a/') | length }}{{ key('a/c', '') }}", Data({}, published="/kv/a/b/"))


def test_a_rendering_says_once_that_it_reads_the_base(cli):
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=7, items=(), overriding_sites=3)
    (cli.folder / "t.j2").write_text("{{ key('a', 1) }} {{ key('b', 2) }}")
    assert cli.render().stderr.count("note: this is the base, and 3 sites override values of a; ") == 1


def test_an_empty_key_prefix_keeps_the_old_file(cli):
    cli.system.answers[Verb.KV_GET] = listing(7)
    (cli.folder / "t.j2").write_text("{{ key('limit', 0) }}")
    assert (cli.render("--key-prefix", "prdo").exit, cli.file.read_text()) == (3, "old")


def test_the_name_of_a_key_cannot_start_a_line(cli):
    cli.system.answers[Verb.KV_GET] = [listing(7, a="x*\nupdated out"), listing(7)]
    (cli.folder / "t.j2").write_text("{{ key(key('a')) }}")
    assert "\nupdated" not in cli.render().stderr
    cli.system.answers[Verb.KV_GET] = errors.UsageError("x\nupdated out is not published")
    assert "\nupdated" not in cli.render().stderr
    assert "\n" not in render("{{ key(key('a'), '') }}", a=b"*\n").warnings[0]


@pytest.mark.parametrize(("value", "text"), [("", "{{ key('a') | int }}"), ("off", "{{ 1 if key('a') | int else 0 }}")])
def test_a_warning_keeps_the_old_file(cli, value, text):
    cli.system.answers[Verb.KV_GET] = listing(7, a=value)
    (cli.folder / "t.j2").write_text(text)
    assert (cli.render().exit, cli.file.read_text()) == (3, "old")
    assert (cli.render("--no-strict").exit, cli.file.read_text()) == (0, "0")


@pytest.mark.parametrize("prefix", ["app", "app/", "/kv/app"])
def test_the_key_prefix_is_a_folder(cli, prefix):
    cli.render("--key-prefix", prefix)
    assert cli.system.request(Verb.KV_GET).key == "/kv/app/a"


@pytest.mark.parametrize("file", ["-", "/dev/stdout", "/dev/fd/1", "link"])
def test_the_result_can_be_printed(cli, file):
    (cli.folder / "link").symlink_to("/dev/stdout")
    result = cli.run("kv", "render", "t.j2", file, "--check", "grep -q new {file}")
    assert (result.exit, result.out, result.stderr) == (0, "new", "")


def test_several_files_share_one_revision_and_one_reload_and_are_kept_together(cli):
    (cli.folder / "u.j2").write_text("{{ key('b') }}")
    cli.system.answers[Verb.KV_GET] = [listing(7, a="1"), listing(7, b="2")] * 2
    reload = ("--", "sh", "-c", "cat out second >> log")
    assert cli.render("u.j2", "second", "--check", "true", "--check", "false {file}", *reload).exit == 5
    assert (sorted(path.name for path in cli.folder.iterdir()), cli.file.read_text()) == (
        ["out", "t.j2", "u.j2"],
        "old",
    )
    assert cli.render("u.j2", "second", "--check", "grep 1 {file}", "--check", "grep 2 {file}", *reload).exit == 0
    assert (cli.folder / "log").read_text() == "12"
    assert [request.revision for _, request in cli.system.requests] == [0, 7, 0, 7]


def test_a_failed_check_counts_even_if_the_caller_ignores_sigchld(cli):
    previous = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        assert cli.render("--check", "false {file}").exit == 5
    finally:
        signal.signal(signal.SIGCHLD, previous)


def test_a_signal_that_the_caller_ignores_stays_ignored(cli):
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        assert cli.render("--", "sh", "-c", "kill -HUP $PPID $$").exit == 0
    finally:
        signal.signal(signal.SIGHUP, previous)


def test_a_stop_also_ends_the_orphans_of_a_running_check(cli):
    script = "(setsid sleep 60 & echo $! > orphan); kill $PPID; exec sleep 60"
    with contextlib.suppress(SystemExit):
        cli.render("--check", f"sh -c '{script}' {{file}}")
    assert not pathlib.Path("/proc", (cli.folder / "orphan").read_text().strip()).exists()


def test_all_keys_are_read_at_the_revision_of_the_first_read(cli):
    (cli.folder / "t.j2").write_text("{{ key(key('a')) }}{{ key('a') }}")
    cli.system.answers[Verb.KV_GET] = [listing(7, a="b"), listing(7, b="1")]
    assert (cli.render().exit, cli.file.read_text()) == (0, "1b")
    assert [(request.key, request.revision) for _, request in cli.system.requests] == [
        ("/kv/a", 0),
        ("/kv/b", 7),
    ]


def test_a_rendering_starts_again_if_its_revision_has_been_compacted(cli):
    (cli.folder / "t.j2").write_text("{{ key(key('a')) }}")
    compacted = base.Problem(code="conflict", detail="compacted")
    cli.system.answers[Verb.KV_GET] = [listing(7, a="b"), compacted, listing(9, a="c"), listing(9, c="2")]
    assert (cli.render().exit, cli.file.read_text()) == (0, "2")


def test_a_local_rendering_is_consistent_although_every_read_finds_a_new_revision(cli, monkeypatch):
    revisions = iter(range(1, 100))

    def read(_socket, key, *, prefix):
        revision, selection = next(revisions), snapshot.Selection(key or "/kv/", prefix)
        items = listing(revision, a=str(revision), b=str(revision)).items
        selected = tuple(item for item in items if selection.contains(item.key))
        return kv.LocalKeys(generation=1, revision=revision, age_s=0, items=selected)

    monkeypatch.setattr(local_socket, "read_published_keys", read)
    (cli.folder / "t.j2").write_text("{{ key('a') }} {{ key('b') }}")
    assert (cli.render("--local").exit, cli.file.read_text()) == (0, "3 3")


def test_the_check_sees_the_new_file_before_the_command_runs_once(cli):
    cli.file.chmod(0o640)
    arguments = ("--check", "sh -c 'cat $0 out >> ../log' {file}", "--", "sh", "-c", "cat out >> ../log")
    assert [cli.render(*arguments).exit, cli.render(*arguments).exit] == [0, 0]
    assert (cli.folder.parent / "log").read_text() == "new" + "old" + "new"
    assert stat.S_IMODE(cli.file.stat().st_mode) == 0o640
    assert sorted(path.name for path in cli.folder.iterdir()) == ["out", "t.j2"]


@pytest.mark.root
def test_the_file_keeps_its_owner(cli):
    os.chown(cli.file, 1, 2)
    assert cli.render().exit == 0
    assert (cli.file.read_text(), cli.file.stat().st_uid, cli.file.stat().st_gid) == ("new", 1, 2)


def test_an_own_link_stays_a_link(cli):
    cli.file.symlink_to(cli.file.rename("real"))
    assert (cli.render().exit, cli.file.is_symlink(), cli.file.read_text()) == (0, True, "new")


@pytest.mark.parametrize(
    ("check", "code", "output"),
    [
        ("sh -c 'echo bad port >&2; exit 1' {file}", 5, "bad port"),
        ("/no/such/program {file}", 5, "cannot be run"),
        ("sh -c 'exec sleep 60' {file}", 5, "was killed"),
        ("true {file} && false", 64, "shell"),
        ("'true", 64, "quotation"),
        (" ", 64, "empty"),
    ],
)
def test_a_check_that_does_not_pass_keeps_the_old_file(cli, monkeypatch, check, code, output):
    if "sleep" in check:
        monkeypatch.setattr(renderer, "COMMAND_S", 0.01)
    result = cli.render("--check", check, "--", "touch", "reloaded")
    assert (result.exit, output in result.stderr, cli.file.read_text()) == (code, True, "old")
    assert sorted(path.name for path in cli.folder.iterdir()) == ["out", "t.j2"]


def test_a_missing_key_keeps_the_old_file(cli):
    cli.system.answers[Verb.KV_GET] = listing(7)
    result = cli.render()
    assert (result.exit, "line 1" in result.stderr, cli.file.read_text()) == (3, True, "old")


def test_an_empty_template_keeps_the_old_file(cli):
    (cli.folder / "t.j2").write_text("")
    assert (cli.render().exit, cli.file.read_text()) == (64, "old")


def test_the_next_run_repeats_a_failed_reload(cli):
    assert cli.render("--", "false").exit == 5
    assert [cli.render("--", "mkdir", "reloaded").exit for _ in range(2)] == [0, 0]
    assert (cli.folder / "reloaded").exists()


@pytest.mark.parametrize(
    "paths",
    [
        ("t.j2", "t.j2"),
        ("none", "out"),
        ("t.j2", "none/out"),
        ("t.j2", "../etc"),
        ("t.j2", "/dev/stderr"),
        ("t.j2", "out", "t.j2"),
        ("t.j2", "out", "t.j2", "../etc/out"),
        ("t.j2", "out", "--key-prefix", "/app"),
        ("t.j2", "out", "--key-prefix", ""),
    ],
)
def test_an_unusable_path_is_a_usage_error(cli, paths):
    assert cli.run("kv", "render", *paths).exit == 64


def test_an_initial_watch_continues_right_after_the_revision_that_it_has_read(cli):
    later = kv.Event(type="put", item=listing(8, a="later").items[0])
    cli.system.answers[Verb.KV_WATCH] = [kv.Watched(revision=8, events=(later,)), KeyboardInterrupt()]
    cli.run("kv", "watch", "a", "--initial", "--", "sh", "-c", "cat >> log")
    assert (cli.folder / "log").read_text() == "newlater"
    assert [request.revision for verb, request in cli.system.requests if verb == Verb.KV_WATCH] == [8, 9]
    assert cli.run("kv", "watch", "a", "--initial", "--rev", "3").exit == 64


def test_an_initial_local_watch_starts_with_the_current_keys(cli, monkeypatch):
    events = (kv.Event(type="put", item=listing(8, a="now").items[0]),)
    first = kv.LocalChanges(generation=1, revision=8, age_s=0, events=events, reset=True)
    monkeypatch.setattr(local_socket, "watch", lambda *_arguments, **_options: iter([first]))
    for options in ((), ("--initial",)):
        cli.run("kv", "watch", "a", "--local", *options, "--", "sh", "-c", "cat >> log")
    assert (cli.folder / "log").read_text() == "now"


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["{files}/t.j2", "out", "--check", "nginx -t -c {file}"], True),
        (["{files}/t.j2", "out", "--check=nginx -t -c {file}"], True),
        (["{file}/t.j2", "out", "--check", "nginx -t -c {file}"], False),
        (["t.j2", "out"], False),
    ],
)
def test_a_role_may_use_the_new_file_only_in_the_check(arguments, expected):
    assert render_check.is_in(["tiercast", "kv", "render", *arguments]) is expected


def test_the_role_in_the_manual_validates_without_a_warning():
    page = (manual.DOCS / "reference" / "render.md").read_text(encoding="utf-8")
    role = source_documents.parse(re.search(r"```yaml\n(.*?)```", page, re.DOTALL)[1])
    result = source_documents.check(role, "structure: {hq: {hq1: [mic1, dc1, ws1, ic1, upstreams]}}")
    assert result.findings == ()


def test_a_json_null_draws_a_hint_that_works():
    with pytest.raises(template.TemplateError) as raised:
        render("{{ (key('a') | fromjson).w | default(1) }}", a=b'{"w": null}')
    assert "is none else" in raised.value.hint
    text = '{% set data = key("a") | fromjson %}{{ 1 if data.get("w") is none else data.w }}'
    assert [render(text, a=value).text for value in (b'{"w": null}', b"{}", b'{"w": 0}')] == ["1", "1", "0"]


def test_a_leading_slash_with_a_key_prefix_draws_a_hint(cli):
    (cli.folder / "t.j2").write_text("{{ dirs('/svc') | join }}")
    cli.system.answers[Verb.KV_GET] = errors.NotAllowedError("keys under '/svc/' cannot be read")
    result = cli.render("--key-prefix", "/kv//")
    assert (result.exit, "t.j2, line 1" in result.stderr) == (3, True)
    assert "write 'svc/' in the template" in result.stderr


@pytest.mark.parametrize(
    ("prefix", "expected"),
    [
        ("/kv/apps/shpo/", "/kv/apps/shop/"),
        ("/kv/aps/shpo/", "/kv/apps/shop/"),
        ("/kv/apps/shop/limts", "/kv/apps/shop/limits"),
        ("/kv/apps/queue/", ""),
        ("/kv/apps/shop/port/", ""),
    ],
)
def test_the_closest_prefix_is_found_despite_a_large_folder(prefix, expected):
    keys = [*(f"/kv/apps/big/{number:04}" for number in range(500)), "/kv/apps/shop/limits/a", "/kv/apps/shop/port"]

    def list_keys(folder, after):
        return [key for key in keys if key.startswith(folder) and key > after][:3]

    assert similar_prefix.find(prefix, list_keys) == expected
