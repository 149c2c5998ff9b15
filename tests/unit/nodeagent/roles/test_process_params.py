"""Parameters of the role types that come with a node."""

from typing import Any

import msgspec
import pytest

from nodeagent.roles import durations, greeter_params, greeter_type, process, process_params, process_type
from tiercast_core.host import role_types


def params(**given: Any) -> process_params.ProcessParams:
    return msgspec.convert({"command": ["/bin/true"], **given}, process_params.ProcessParams)


@pytest.mark.parametrize(
    ("given", "expected_text"),
    [
        ({"command": []}, "`$.command`"),
        ({"command": [""]}, "must not be empty"),
        ({"command": "/bin/true"}, "`$.command`"),
        ({"command": ["sleep", "9\0"]}, "NUL character"),
        ({"environment": {"A": "\0"}}, "NUL character"),
        ({"ready": {"exec": ["a\0"]}}, "NUL character"),
        ({"comand": []}, "unknown field `comand`"),
        ({"settings": "till"}, "with its final slash"),
        ({"settings": "/kv/"}, "must begin with a letter"),
        ({"settings": "24h/"}, "must begin with a letter"),
        ({"settings_json": "NODE_CONFIG"}, "requires settings"),
        ({"settings_keep_names": True}, "requires settings"),
        ({"settings": "till/", "settings_json": "A", "settings_keep_names": True}, "cannot be combined"),
        ({"settings_turns": True, "ready": {"tcp": 80}}, "settings_turns requires settings"),
        ({"settings": "till/", "settings_json": "NODE_OPTIONS"}, "can run other code"),
        ({"settings": "till/", "settings_json": "a-b"}, "invalid name"),
        ({"settings": "till/", "settings_json": "TIERCAST_SITE"}, "the role itself sets"),
        ({"settings": "till/", "settings_json": "A", "environment": {"A": "1"}}, "the role itself sets"),
        ({"settings": "till/", "ready": {"done": True}}, "settings cannot be combined with ready.done"),
        ({"settings": "till/", "standby": ["true"]}, "settings cannot be combined with standby"),
        ({"directory": "etc"}, "must be an absolute path"),
        ({"files": {"../nginx.conf": ""}}, "invalid file name"),
        ({"files": {"/etc/passwd": ""}}, "invalid file name"),
        ({"files": {"a/b": ""}}, "invalid file name"),
        ({"files": {"..": ""}}, "invalid file name"),
        ({"files": {".hidden": ""}}, "invalid file name"),
        ({"files": {"a\n": ""}}, "invalid file name"),
        ({"files": {"": ""}}, "invalid file name"),
        ({"environment": {"A=B": "c"}}, "invalid environment variable name"),
        ({"reload": "SIGNOTHING"}, "unknown signal 'SIGNOTHING'"),
        ({"ready": {}}, "exactly one of tcp, exec, after, http, notify, done, but this one has none"),
        (
            {"ready": {"tcp": 80, "after": "1s"}},
            "exactly one of tcp, exec, after, http, notify, done, but this one has tcp and after",
        ),
        (
            {"ready": {"done": True}, "health": {"tcp": 80}},
            "health and standby cannot be combined with ready.done",
        ),
        ({"ready": {"tcp": 65536}}, "`$.ready.tcp`"),
        ({"ready": {"exec": []}}, "the exec command of a probe must not be empty"),
        ({"ready": {"after": "soon"}}, "`$.ready.after`"),
        ({"stop": {"signal": "TERM"}}, "unknown signal"),
        ({"stop": {"delay": "1h"}}, "stop.delay plus stop.timeout is too long: 1h plus 10s (limit 1h)"),
        ({"stop": {"delay": "31s"}, "standby": ["db"]}, "too long: 31s plus 10s (limit 40s with standby"),
        ({"stop": {"timeout": "61m"}}, "stop.timeout is too long: 61m (limit 1h)"),
        ({"stop": {"timeout": "41s"}, "standby": ["run"]}, "41s (limit 40s with standby"),
        ({"ready": {"tcp": 80, "address": "localhost"}}, "must be an IP address"),
        ({"ready": {"after": "1s", "address": "127.0.0.1"}}, "address requires a tcp or http probe"),
    ],
)
def test_parameters_that_do_not_fit_are_refused_with_the_reason(given: dict[str, Any], expected_text: str) -> None:
    with pytest.raises(msgspec.ValidationError) as caught:
        params(**given)
    assert expected_text in str(caught.value)


@pytest.mark.parametrize(
    ("text", "expected"), [("500ms", 0.5), ("1s", 1.0), ("1.5s", 1.5), ("5m", 300.0), ("2h", 7200.0)]
)
def test_durations_are_a_number_with_a_unit(text: str, expected: float) -> None:
    assert durations.seconds(text) == expected


@pytest.mark.parametrize("text", ["", "5", "s", "-1s", "1 s", "1w", "1s\n"])
def test_other_durations_are_no_durations(text: str) -> None:
    with pytest.raises(ValueError, match="not a duration"):
        durations.seconds(text)


def test_a_lease_can_be_shortened_together_with_the_stop_timeout() -> None:
    old = params(standby=["b"], stop={"timeout": "20s"}, lease="40s")
    new = params(standby=["b"], stop={"timeout": "5s"}, lease="15s")
    assert not process_params.can_reload(old, new)
    assert not process_params.can_reload(new, old)


def test_only_a_change_of_files_with_a_reload_signal_is_hot() -> None:
    old = params(files={"a": "1"}, reload="SIGHUP")
    assert process_params.can_reload(old, params(files={"a": "2", "b": "3"}, reload="SIGHUP"))
    assert not process_params.can_reload(old, params(files={"a": "2"}))
    assert not process_params.can_reload(old, params(files={"a": "2"}, reload="SIGUSR1"))
    assert not process_params.can_reload(old, params(files={"a": "2"}, reload="SIGHUP", directory="/tmp"))
    assert not process_params.can_reload(params(files={"a": "1"}), params(files={"a": "2"}))


def test_the_probed_port_is_the_port_of_the_role() -> None:
    assert process_type.TYPE.ports(params(ready={"tcp": 8080})) == (8080,)
    assert process_type.TYPE.ports(params()) == ()
    assert process_type.TYPE.stateful(params(stateful=True))
    assert not process_type.TYPE.stateful(params())


def test_a_greeting_is_one_line_and_taken_hot_and_a_port_is_not() -> None:
    old = greeter_params.GreeterParams(port=8080)
    assert greeter_type.TYPE.hot(old, greeter_params.GreeterParams(port=8080, greeting="hi"))
    assert not greeter_type.TYPE.hot(old, greeter_params.GreeterParams(port=8081))
    assert greeter_type.TYPE.ports(old) == (8080,)
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"port": 8080, "greeting": "a\nb"}, greeter_params.GreeterParams)


def test_both_types_are_found_by_entry_point_and_have_a_schema() -> None:
    known = role_types.load()
    assert {"process", "greeter"} <= set(known)
    for name in ("process", "greeter"):
        assert known[name].params_schema()  # type: ignore[index]


@pytest.mark.parametrize(
    ("command", "places"),
    [
        (["./run.sh"], [0]),
        (["bin/run", "~/data"], [1, 0]),
        (["web", "--port=$PORT", "${HOME}/data", "$(HOST):80"], [1, 2, 3]),
        (["date", ">", "/tmp/now"], [1]),
        (["web --port 80"], [0]),
        (["\u201cweb\u201d", "\u201e80\u201c"], [0, 1]),
        (["/srv/my web/run", "{files}/run"], []),
        (["sh", "-c", "exec web $PORT > ~/log", "$HOME"], []),
        (["perl", "-e", "$|=1; print $ENV{WHO}"], []),
        (["awk", "{print $NF}", "a$B", "$x"], []),
        (["test", "a", "<", "b"], []),
    ],
)
def test_a_command_that_was_written_for_a_shell_is_warned_of(command: list[str], places: list[int]) -> None:
    assert [one.path for one in process_params.find_warnings(params(command=command))] == [
        ("command", place) for place in places
    ]


def test_a_relative_program_is_found_where_the_role_says() -> None:
    assert not process_params.find_warnings(params(command=["./run"], directory="/srv/web"))
    assert not process_params.find_warnings(params(command=["./run"], pre_start=["cp", "/srv/run", "{state}"]))


def test_a_secret_in_the_document_is_warned_of_and_not_repeated() -> None:
    environment = {
        "DB_PASSWORD": "hunter2", "apiKey": "x", "api_key": "hunter2", "TOKEN": "/etc/web.token", "SECRET": "",
        "TOKENS": "5", "PASSWORD_FILE": "web",
    }  # fmt: skip
    warnings = process_params.find_warnings(params(environment=environment))
    assert [one.path[1] for one in warnings] == ["DB_PASSWORD", "apiKey", "api_key"]
    assert "hunter2" not in str(warnings)


def test_a_word_in_braces_that_may_be_meant_as_a_placeholder_is_warned_of() -> None:
    (warning,) = process_params.find_warnings(
        params(command=["nginx", "-c", "{flies}/nginx.conf", "{as it is}", "{print}"])
    )
    assert (warning.path, warning.hint) == (("command", 2), "did you mean {files}?")
    warnings = process_params.find_warnings(
        params(
            command=["web", "--at", "{ip}:80"],
            environment={"HERE": "{sites}", "FORM": "{level}"},
            ready={"exec": ["ask", "{adress}"]},
            files={
                "web.conf": "listen {adress}:80;\nname {site};\n",
                "web.py": "print(f'{host} {file} {servers} {status}')",
                "own": {"text": "{adress}", "placeholders": False},
                "other": {"text": "{sate}"},
            },
        )
    )
    assert {one.path: one.hint.partition("?")[0] for one in warnings} == {
        ("command", 2): "did you mean {address}",
        ("environment", "HERE"): "did you mean {site}",
        ("ready", "exec", 1): "did you mean {address}",
        ("files", "web.conf"): "did you mean {address}",
        ("files", "other", "text"): "did you mean {state}",
    }
    hooks = params(check=["nginx", "{flies}"], standby=["a", "{active}"], synced=["true"], promote=["a", "{activ}"])
    assert {one.path: one.hint for one in process_params.find_warnings(hooks) if one.path[0] != "command"} == {
        ("check", 1): "did you mean {files}?",
        ("promote", 1): "did you mean {active}?",
    }


def test_a_job_that_keeps_restarting_gets_a_hint_on_declaring_that_it_ends() -> None:
    assert "ready: {done: true}" in process.describe_crash_loop(3, "exited with status 0", daemonized=False)
    for detail, daemonized in (("exited with status 1", False), ("exited with status 0", True)):
        assert "done" not in process.describe_crash_loop(3, detail, daemonized=daemonized)


@pytest.mark.parametrize("daemonized", [False, True])
def test_a_crash_loop_quotes_the_program_before_it_suggests_a_cause(daemonized):
    quote = "; its log ends with: no such database"
    texts = [
        process.describe_crash_loop(3, f"exited with status {status}", quote, daemonized=daemonized)
        for status in (0, 1)
    ]
    assert f"status 0){quote}; " in texts[0]
    assert texts[1].endswith(f"status 1){quote}")


@pytest.mark.parametrize(
    ("host", "address", "warns"),
    [("127.0.0.1", None, True), ("localhost:80", None, True), ("[::1]:80", None, True), ("::1", None, True),
     ("shop.example.com", None, False), ("localhost", "127.0.0.1", False)],
)  # fmt: skip
def test_a_host_header_that_resembles_an_address_gets_a_warning(host, address, warns):
    probe = {"http": {"port": 80, "host": host}, "address": address}
    warnings = process_params.find_warnings(process_type.TYPE.read({"command": ["run"], "health": probe}))
    assert [warning.path for warning in warnings] == [("health", "http", "host")] * warns


def test_a_change_is_rejected_if_its_reload_is_not_confirmed() -> None:
    unconfirmed = params(reload="SIGHUP")
    assert [(one.path, one.rejects_change) for one in process_params.find_warnings(unconfirmed)] == [
        (("reload",), True)
    ]
    confirmed = params(reload="SIGHUP", applied=["true"])
    assert process_params.find_warnings(confirmed) == ()
    assert process_params.can_reload(unconfirmed, confirmed)
