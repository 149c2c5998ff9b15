"""How the groups of a single sign-on user are combined, and which addresses are accepted."""

import pytest

from coordinator.accounts.sso import urls
from coordinator.auth import accounts, scopes, sso
from tiercast import errors

Rank, Sites = accounts.Rank, accounts.Sites
APP, WEB, READ = (scopes.parse(text) for text in ("kv:/app/:rw", "kv:/web/:rw", "cfg:r"))
EXEC = scopes.parse("exec")
SETTINGS = sso.Settings(
    groups={
        "everyone": sso.Grant(Rank.VIEWER),
        "operators": sso.Grant(Rank.OPERATOR),
        "north": sso.Grant(Rank.OPERATOR, Sites(labels="region=north")),
        "shop": sso.Grant(Rank.OPERATOR, Sites("shop-1")),
        "app": sso.Grant(Rank.OPERATOR, None, (APP, READ)),
        "web": sso.Grant(Rank.OPERATOR, None, (WEB, READ)),
        "support": sso.Grant(Rank.OPERATOR, None, (EXEC, READ)),
        "helpdesk": sso.Grant(Rank.OPERATOR, Sites("shop-1"), (EXEC,)),
    }
)


@pytest.mark.parametrize(
    ("groups", "expected"),
    [
        (["Everyone", "unknown"], None),
        (["everyone", "north"], SETTINGS.groups["north"]),
        (["app", "north", "operators", "shop"], SETTINGS.groups["operators"]),
        (["shop", "north"], sso.Grant(Rank.OPERATOR, Sites("", "region=north", (("shop-1", ""),)))),
        (["web", "app"], sso.Grant(Rank.OPERATOR, None, (APP, READ, WEB))),
        (["operators", "support"], sso.Grant(Rank.OPERATOR, None, (scopes.WHOLE_ROLE, EXEC))),
        (["helpdesk", "shop"], sso.Grant(Rank.OPERATOR, Sites("shop-1"), (scopes.WHOLE_ROLE, EXEC))),
        (["helpdesk", "operators"], SETTINGS.groups["operators"]),
        (["north", "app"], SETTINGS.groups["app"]),
    ],
)
def test_groups_are_combined_without_granting_what_no_group_grants(groups, expected):
    assert SETTINGS.grant(groups) == expected


def test_an_address_of_the_web_ui_is_written_as_a_browser_writes_it():
    assert urls.origin("HTTPS://Tiercast.Example.com:443/") == "https://tiercast.example.com"
    assert urls.origin("https://[fd00::1]:8443") == "https://[fd00::1]:8443"


@pytest.mark.parametrize(
    "url",
    [
        "",
        "example.com",
        "http://example.com",
        "javascript:alert(1)",
        "https://a:b",
        "https://[",
        "https://a\n",
    ],
)
def test_an_issuer_must_be_an_https_address(url):
    with pytest.raises(errors.UsageError):
        urls.check_issuer(url)
