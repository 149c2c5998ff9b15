"""The document of `source_documents` with two applications, shop and signs."""

from tests.support import source_documents

SIGNS = """
variables: {banner: welcome}
sites: {b002: {variables: {banner: sale}}}
templates:
  signs: {type: process, params: {command: [signs, "{var:banner}", "{address:shop1}"]}}
site_templates: {branch: {roles: {signs: {like: signs}}, structure: {a: [ic, shop1, signs]}}}
"""


def undeclared(*changes):
    """Return the document with both programs, but without the key `applications`."""
    return source_documents.data(SIGNS, *changes)


def data(*changes):
    """Return the document in which both programs are applications, with changes merged over it."""
    whole = undeclared()
    templates, variables, own = (
        whole.pop("templates"),
        whole.pop("variables"),
        whole["sites"]["b002"].pop("variables"),
    )
    whole["applications"] = {
        name: {
            "variables": {key: variables[key]},
            "sites": {"b002": {"variables": {key: own[key]}}},
            "templates": {one: templates[one] for one in listed},
        }
        for name, key, listed in (("shop", "tax", ("pg", "shop")), ("signs", "banner", ("signs",)))
    }
    return source_documents.changed(whole, *changes)


def check(*changes):
    return source_documents.check_data(data(*changes))


def compiled(*changes):
    result = check(*changes)
    assert result.findings == ()
    return result.document
