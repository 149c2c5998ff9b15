"""`tiercast admin pods`, against a coordinator that responds from a table."""

from tests.support import terminal
from tiercast.api import base, pods

Verb = base.Verb


def test_show_lists_the_scopes_by_their_source_and_prints_the_warnings(tmp_path):
    result = terminal.Terminal(tmp_path).run("admin", "pods", "show")
    assert result.out.splitlines()[-1].split() == ["shop/web", "viewer", "3", "kv:/kv/shop/:r", "reveal:shop/"]
    assert "warning: the coordinator cannot reach the Kubernetes API" in result.stderr


def test_the_other_commands_send_their_requests(tmp_path):
    shell = terminal.Terminal(tmp_path)
    for words, verb, request in (
        (
            ("configure", "--issuer", "https://a.example"),
            Verb.POD_CONFIGURE,
            pods.Configure(issuer="https://a.example"),
        ),
        (("allow", "a/b", "--scope", "kv:a/:r"), Verb.POD_ALLOW, pods.Allow("a/b", ("kv:a/:r",))),
        (("remove", "a/b"), Verb.POD_REMOVE, pods.Remove("a/b")),
        (("disable", "--yes"), Verb.POD_DISABLE, pods.Disable()),
    ):
        assert (shell.run("admin", "pods", *words).exit, shell.system.request(verb)) == (0, request)
