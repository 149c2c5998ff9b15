"""A source document with two teams, for the tests of grants and of `runs_with`."""

import json

from tests.support import source_documents
from tiercast.api import findings
from tiercast_core.document import expansion

TEXT = """
schema: tiercast/2
keys: {publish: [signs/, signs2/, "sites/{site}/"], outbox: ["sales/{server}/"]}
grants:
  signs: {users: [signs], keys: [signs/, "sites/{site}/signs/"]}
  signs2: {users: [other], keys: [signs2/]}
applications:
  signs:
    templates:
      signs: {type: process, params: {user: signs, command: [signs]}}
  signs2:
    templates:
      other: {type: process, params: {user: other, command: [other]}}
site_templates:
  branch:
    roles:
      signs: {like: signs}
      other: {like: other}
      pg: {type: process, params: {user: postgres, command: [postgres], ready: {tcp: 5432}}}
    structure: {a: [signs, other, pg], b: []}
sites:
  hq: {servers: {hq1: {address: 10.0.0.11, roles: [coordinator]}}}
  b1: {like: branch, servers: {a: 10.1.1.11, b: 10.1.1.12}}
  b2: {like: branch, servers: {a: 10.1.2.11, b: 10.1.2.12}}
"""
SECTION = ("applications", "signs")
TEMPLATES = (*SECTION, "templates")


def data(*changes):
    return source_documents.changed(source_documents.parse(TEXT), *changes)


def files(*changes):
    return (("system.json", json.dumps(data(*changes))),)


def check(*changes):
    return source_documents.check_data(data(*changes))


def compiled(*changes):
    result = check(*changes)
    assert result.findings == ()
    return result.document


def roles(*changes):
    return expansion.expand(compiled(*changes)).roles


def errors(*changes):
    return [one for one in check(*changes).findings if one.severity == "error"]


def only_error(*changes) -> findings.Finding:
    (error,) = errors(*changes)
    return error


def section(text):
    """Return a change of the section of the signs."""
    return {"applications": {"signs": source_documents.parse(text)}}


def templates(text):
    return {"applications": {"signs": {"templates": source_documents.parse(text)}}}


def params(text):
    return {"applications": {"signs": {"templates": {"signs": {"params": source_documents.parse(text)}}}}}


def branch_roles(text):
    return {"site_templates": {"branch": {"roles": source_documents.parse(text)}}}
