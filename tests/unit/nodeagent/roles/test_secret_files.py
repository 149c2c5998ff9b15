"""A program gets its secrets as files in memory and as variables, and its output does not reveal them."""

import os
import pathlib

import pytest
from hypothesis import given, strategies

from nodeagent import testing
from nodeagent.roles import process_type
from nodeagent.supervision import memory_directory
from tests.support import source_documents
from tiercast_core import role
from tiercast_core.support import masking

VALUE = b"first-\xff-{role}-{secret:db}"
COPY = "cat {secret:db} {files}/app.conf > seen.new; mv seen.new seen"
RELOADING = {
    "command": ["sh", "-c", f"trap '{COPY}' HUP; {COPY}; while :; do sleep 0.02; done"],
    "files": {"app.conf": "|{secret_value:db}|", "plain.conf": "path {secret:db}"},
    "reload": "SIGHUP",
    "check": ["sh", "-c", "! grep -ah bad {secret:db} && grep -q . {files}/app.conf"],
    "applied": ["sh", "-c", "cat {secret:db} {files}/app.conf | cmp - seen"],
    "ready": {"exec": ["test", "-f", "seen"]},
}


def on_disk(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and not path.is_symlink())
    return b"".join(path.read_bytes() for path in files if path.name != "seen")


def test_a_rotation_is_checked_and_reloaded_and_no_value_reaches_the_disk(tmp_path):
    state = tmp_path / "state" / "role1"
    with testing.Node(process_type.TYPE, tmp_path) as node:
        node.start({**RELOADING, "secrets": {"db": node.secret(VALUE)}})
        assert (state / "seen").read_bytes() == VALUE + b"|" + VALUE + b"|"
        file = pathlib.Path((state / "files/role1/plain.conf").read_text().split()[1])
        assert file.stat().st_mode & 0o777 == 0o400
        assert node.change({**RELOADING, "secrets": {"db": node.secret(b"second")}}) == "hot"
        assert (state / "seen").read_bytes() == b"second|second|"
        with pytest.raises(role.RoleRefusedError) as refusal:
            node.change({**RELOADING, "secrets": {"db": node.secret(b"a bad value")}})
        assert refusal.value.code == "check_failed"
        assert "[secret]" in refusal.value.detail
        assert "bad value" not in refusal.value.detail
        assert file.read_bytes() == b"second"
        assert not any(value in on_disk(tmp_path) for value in (b"first-", b"second", b"bad value"))
        plain = {"command": ["sleep", "60"], "files": {"app.conf": "plain"}, "ready": {"after": "0.01s"}}
        assert node.change(plain) == "restart"
        assert not file.exists()
        assert [path.name for path in (state / "files").glob("role1*/*")] == ["app.conf"]
        assert (state / "files/role1/app.conf").read_text() == "plain"


@pytest.mark.parametrize("inserted", [False, True])
def test_a_secret_in_the_environment_needs_a_restart_and_is_masked_in_the_log(tmp_path, inserted):
    with testing.Node(process_type.TYPE, tmp_path) as node:

        def params(value):
            return {
                "command": ["sh", "-c", 'echo "got $DB."; printf %s "$DB" > seen; exec sleep 60'],
                "environment": {"DB": "{secret_value:db}"} if inserted else {},
                "secrets": {"db": node.secret(value) | ({} if inserted else {"environment": "DB"})},
                "reload": "SIGHUP",
                "ready": {"exec": ["cmp", "seen", "{secret:db}"]},
            }

        node.start(params(VALUE))
        assert node.change(params(b"second")) == "restart"
        node.stop()
        assert node.log.read_bytes() == b"got [secret].\n" * 2


def test_a_secret_is_encoded_for_a_url_and_for_json_and_is_still_masked(tmp_path):
    params = {
        "command": ["sh", "-c", "cat {files}/app.conf; cp {files}/app.conf seen; exec sleep 60"],
        "files": {"app.conf": '{secret_url:db} "{secret_json:db}"\n'},
        "ready": {"exec": ["test", "-s", "seen"]},
    }
    with testing.Node(process_type.TYPE, tmp_path) as node:
        node.start({**params, "secrets": {"db": node.secret('p@ss/"wö\\rd'.encode())}})
        assert (tmp_path / "state/role1/seen").read_text() == 'p%40ss%2F%22w%C3%B6%5Crd "p@ss/\\"wö\\\\rd"\n'
        assert b"p%40ss" not in on_disk(tmp_path)
        node.stop()
        assert node.log.read_bytes() == b'[secret] "[secret]"\n'


def test_without_memory_backed_storage_the_files_are_in_the_run_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(memory_directory, "IN_MEMORY", frozenset())
    assert memory_directory.ensure_secrets_directory(tmp_path) == tmp_path / "run" / "secrets"


def test_a_link_that_someone_has_put_in_place_of_the_directory_is_not_used(tmp_path, monkeypatch):
    monkeypatch.setattr(memory_directory, "BASES", (str(tmp_path),))
    monkeypatch.setattr(memory_directory, "_file_system", lambda _directory: "tmpfs")
    preferred = memory_directory.ensure_secrets_directory(tmp_path)
    preferred.rmdir()
    preferred.symlink_to(tmp_path)
    assert memory_directory.ensure_secrets_directory(tmp_path) == tmp_path / "run" / "secrets"


@given(strategies.lists(strategies.integers(0, 700), max_size=6), strategies.sampled_from([4, 20, 300, 512]))
def test_a_value_is_masked_wherever_the_output_is_cut(cuts, size):
    value = os.urandom(size).hex()[:size].encode()
    masker, stream = masking.Masker(), b"xy " + value + b" z"
    masker.add(value + b"\n")
    written = rest = b""
    for start, end in zip([0, *sorted(cuts)], [*sorted(cuts), None], strict=True):
        ready, rest = masker.mask_chunk(rest + stream[start:end])
        written += ready
    assert (written + rest).replace(masking.MASK, b"") == b"xy  z"


@pytest.mark.parametrize(
    "params",
    [
        {"secrets": {"db": {"from": "db/../x"}}},
        {"secrets": {"db": {"from": "db", "environment": "A=B"}}},
        {"secrets": {"db": {"from": "db", "environment": "A"}}, "environment": {"A": "x"}},
        {"secrets": {"d.b": {"from": "db"}}},
        {"secrets": {"db": "db"}},
        {"secrets": {"db": {"from": "db"}}, "command": ["shop", "{secret_value:db}"]},
        {"secrets": {"db": {"from": "db"}}, "command": ["shop", "{secret:other}"]},
    ],
)
def test_invalid_parameters_are_rejected(params):
    assert not source_documents.check(source_documents.shop(**params)).valid


def test_the_compiler_fills_in_the_name_and_leaves_the_placeholders_to_the_server():
    template = {"template": "{% for n in [1] %}{secret_value:db}{% endfor %}"}
    change = source_documents.shop(
        secrets={"db": {"from": "db/{site}"}},
        command=["shop", "{secret:db}", "{var:tax}"],
        files={"a": template},
    )
    shop = next(
        one for one in source_documents.roles(change).values() if one.site == "b002" and "secrets" in one.params
    )
    assert shop.params["secrets"] == {"db": {"from": "db/b002"}}
    assert (shop.params["command"][1], shop.params["files"]["a"]) == ("{secret:db}", "{secret_value:db}")


class ClientParams(role.Params, frozen=True):
    secrets: dict[str, role.Secret]


class Client:
    """A role in Python that puts its password into its errors."""

    async def start(self, params, context):
        self.context, self.password = context, context.secret(params.secrets["db"])

    async def apply(self, old, new):
        return role.Refused("denied", f"cannot log in with {self.context.secret(new.secrets['db']).decode()}")

    async def configured(self, view):
        pass

    async def stop(self):
        pass

    def report(self):
        return role.Report(role.Health.HEALTHY, "", f"{len(self.password)}: {self.password.decode()}")


def test_a_python_role_gets_its_secret_from_the_context_and_cannot_report_it(tmp_path):
    kind = role.RoleType("client", ClientParams, lambda: Client, takes_secrets=True)
    with testing.Node(kind, tmp_path) as node:
        assert node.start({"secrets": {"db": node.secret(b"first")}}).detail == "5: [secret]"
        with pytest.raises(role.RoleRefusedError, match=r"with \[secret\]"):
            node.change({"secrets": {"db": node.secret(b"second")}})
