"""Every API operation, and every field of a request that a team may send, is either allowed or denied on purpose."""

import typing

import msgspec
import pytest

from coordinator.auth import accounts, scopes, sso
from coordinator.request import deploy_rules, permissions
from tiercast import errors
from tiercast.api import base, routes, stages

NOT_FOR_TEAMS = {
    "cfg": "upload diff prepare withdraw migrate confirm maintain end-maintenance freeze thaw upgrade "
    "upgrade-release downgrade notify-test adopt overwrite",
    "system": "state metrics",
    "kv": "put delete purge purge-history txn delivery usage grant keepalive revoke take leases drop-history "
    "stage abort",
    "servers": "enroll accept expel bundle receipt",
    "join": "create list revoke",
    "exec": "targets start open read input put connect send",
    "artifacts": "remove",
    "people": "claim sso-show sso-configure sso-disable sso-map sso-unmap sso-revoke list add remove role password "
    "tokens token-create token-extend token-revoke pod-show pod-configure pod-disable pod-allow pod-remove",
    "domains": "list attach detach export import",
    "reveal": "folder",
    "secrets": "remove reveal",
    "backup": "begin read finish",
    "audit": "list",
}
"""By area, the operations that a token with only `cfg:r` and `deploy:NAME` may not use."""
READ_ONLY = ("cfg:r",)
TEAM = ("cfg:r", "deploy:signs")


def parsed(*texts):
    return tuple(map(scopes.parse, texts))


def admitted_verbs(texts, **fields):
    person, result = accounts.Person("ci", accounts.Rank.VIEWER, "t", "acme", parsed(*texts), **fields), set()
    for verb, route in routes.BY_VERB.items():
        try:
            permissions.check(person, route, "acme", admits_teams=True)
        except errors.NotAllowedError:
            continue
        result.add(verb)
    return result


def test_every_operation_is_open_to_readers_allowed_for_teams_or_denied():
    denied = {f"{area}.{name}" for area, names in NOT_FOR_TEAMS.items() for name in names.split()}
    assert admitted_verbs(TEAM) - admitted_verbs(READ_ONLY) == set(deploy_rules.OPERATIONS)
    assert set(base.Verb) - admitted_verbs(TEAM) == denied


@pytest.mark.parametrize("verb", deploy_rules.OPERATIONS)
def test_every_field_of_an_allowed_request_is_classified(verb):
    rule, fields = deploy_rules.OPERATIONS[verb], set(routes.BY_VERB[verb].request.__struct_fields__)
    assert fields - deploy_rules.DENIED_FIELDS.keys() == {rule.field, *rule.allowed}


def test_every_source_and_every_action_on_a_rollout_is_classified():
    assert set(base.Source.__struct_fields__) - deploy_rules.SOURCE_FIELDS == {"draft"}
    assert set(typing.get_args(stages.Action)) - deploy_rules.ACTIONS == {"skip"}


def test_a_field_that_nobody_has_classified_is_denied():
    request = msgspec.defstruct("Restart", [("role", str), ("as_root", bool, False)])
    rule = deploy_rules.OPERATIONS[base.Verb.RESTART]
    assert list(deploy_rules.denied_parts(rule, request("signs"))) == []
    assert list(deploy_rules.denied_parts(rule, request("signs", as_root=True))) == ["the field `as_root`"]


def test_a_site_limit_and_a_demotion_still_apply_to_a_team():
    assert admitted_verbs(TEAM, is_demoted=True) == admitted_verbs(READ_ONLY)
    assert admitted_verbs(TEAM, sites=accounts.Sites("north")) <= permissions.AT_SITES | admitted_verbs(("audit",))


@pytest.mark.parametrize(
    "text",
    ["deploy", "deploy:", "deploy:default", "deploy:*", "deploy:shop:r", "deploy:shop,signs", "deploy:a\n"],
)
def test_the_scope_names_exactly_one_application_other_than_default(text):
    with pytest.raises(errors.UsageError):
        scopes.parse(text)


@pytest.mark.parametrize("name", ["shop", "r", "rw", "default-2"])
def test_the_scope_is_printed_as_it_was_written(name):
    assert str(scopes.parse(f"deploy:{name}")) == f"deploy:{name}"


def test_a_scope_includes_only_the_application_with_exactly_its_name():
    assert scopes.is_subset(parsed("deploy:shop"), parsed("deploy:shop", "people:viewer"))
    assert not scopes.is_subset(parsed("deploy:shop2"), parsed("deploy:shop", "people:viewer"))
    assert not scopes.is_subset(parsed("deploy:shop"), (), is_administrator=False)


@pytest.mark.parametrize(
    ("groups", "rank", "deployed"),
    [
        (["shop", "signs"], accounts.Rank.VIEWER, {"shop", "signs"}),
        (["staff", "signs"], accounts.Rank.VIEWER, {"signs"}),
        (["operations", "signs"], accounts.Rank.OPERATOR, {"signs"}),
        (["north", "signs"], accounts.Rank.OPERATOR, set()),
    ],
)
def test_a_single_sign_on_user_deploys_the_applications_of_all_groups(groups, rank, deployed):
    mapped = {
        **{
            name: sso.Grant(accounts.Rank.VIEWER, None, parsed("cfg:r", f"deploy:{name}")) for name in ("shop", "signs")
        },
        "staff": sso.Grant(accounts.Rank.VIEWER),
        "operations": sso.Grant(accounts.Rank.OPERATOR),
        "north": sso.Grant(accounts.Rank.OPERATOR, accounts.Sites("north")),
    }
    grant = sso.Settings(groups=mapped).grant(groups)
    assert (grant.rank, scopes.deployed_applications(grant.scopes)) == (rank, deployed)
    assert scopes.can_access(grant.scopes, "cfg", writes=False)
