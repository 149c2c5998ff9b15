"""A site is pinned by the variables that select an application's version."""

from tiercast_core.document.reading import site_pins

SHARED = """
schema: tiercast/2
templates:
  packaged: {type: process, params: {artifacts: {app: "{var:release}"}}}
sites:
  b1: {variables: {version: 1.10, banner: shared}}
  b2: {variables: {tax: 7}}
"""
SECTIONS = """
applications:
  shop:
    variables: {release: "shop/{var:version}", version: 2}
    sites: {b2: {variables: {tax: 8}}, b3: {variables: {version: "3", tax: 9}}}
    templates: {shop: {like: packaged}}
  signs:
    sites: {b2: {variables: {banner: sale}}}
    templates: {signs: {type: process, params: {command: [signs, "{var:banner}"]}}}
"""


def find_pins(application):
    return site_pins.by_application((("chain.yaml", SHARED), ("teams.yaml", SECTIONS)))[application]


def test_only_the_variables_of_an_artifact_pin_a_site():
    assert find_pins("shop") == {"b1": {"version": "1.10"}, "b3": {"version": "3"}}


def test_without_artifacts_every_variable_in_the_applications_entry_pins_a_site():
    assert find_pins("signs") == {"b2": {"banner": "sale"}}
