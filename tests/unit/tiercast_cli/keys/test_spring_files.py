"""A Spring program gets what Spring would read from its files, and no file costs much before it is rejected."""

import pytest

from tests.support import settings_folders as folders
from tiercast import errors
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file, settings_keys, settings_size
from tiercast_core.settings import settings_variables

PROFILES = "".join(f"---\nspring.config.activate.on-profile: {one}\ndb: {one}\n" for one in ("dev", "prod"))


def read(text, *profiles, name="application.yml"):
    return kv_file.to_keys(kv_file.read([(name, text)], profiles))


@pytest.mark.parametrize(
    ("choice", "database"),
    [
        ("active: prod", "prod"),
        ("active: [eu, prod]", "prod"),
        ("active: 'eu, prod'", "prod"),
        ("active: live, group: {live: prod}", "prod"),
        ("default: dev", "dev"),
        ("default: prod, active: dev", "dev"),
        ("active: other, default: dev", "test"),
    ],
)
def test_the_file_chooses_its_profile(choice, database):
    assert read(f"spring: {{profiles: {{{choice}}}}}\ndb: test\n{PROFILES}").texts["db"] == database


@pytest.mark.parametrize("active", ["dev", "[dev, eu]", "${PROFILE:dev}", "'@profile@'"])
def test_the_option_replaces_the_profile_that_the_program_is_told(active):
    texts = read(f"spring:\n  profiles:\n    active: {active}\n{PROFILES}", "prod").texts
    assert texts == {"spring/profiles/active": "prod", "db": "prod"}


def test_the_option_replaces_a_list_of_profiles_in_a_properties_file():
    text = "spring.profiles.active[0]=a\nspring.profiles.active[1]=b\n#---\nspring.config.activate.on-profile=c\n"
    assert read(text, "c", name="a.properties").texts == {"spring.profiles.active": "c"}


def test_a_placeholder_needs_the_option_only_if_documents_depend_on_it():
    text = "spring.profiles.active: ${PROFILE:dev}\n"
    assert read(text).texts == {"spring.profiles.active": "${PROFILE:dev}"}
    with pytest.raises(errors.UsageError):
        read(text + PROFILES)


def test_the_file_of_a_profile_that_is_missing_or_not_active_is_named():
    files = [("application.yml", "spring.profiles.active: dev\n"), ("application-prod.yml", "db: prod\n")]
    assert [len(kv_file.read(some).notes) for some in (files[:1], files)] == [1, 1]
    layers = kv_file.read(files, ["prod"])
    assert (kv_file.to_keys(layers).texts["spring.profiles.active"], layers.notes) == ("prod", [])


@pytest.mark.parametrize(
    ("base", "layer", "expected"),
    [
        ("a.hosts[0]=x\na.hosts[1]=y\na.b=1", "a.hosts[0]=z", {"a.hosts[0]": "z", "a.b": "1"}),
        ("a.pools[0].url=x\na.pools[0].size=1", "a.pools[0].url=z", {"a.pools[0].url": "z"}),
        ("a.my-hosts[0]=x", "a.myHosts=y,z", {"a.myHosts": "y,z"}),
        ("a.hosts=x,y", "a.hosts[0]=z", {"a.hosts[0]": "z"}),
        ("a.map[/a-b]=x", "a.map[/ab]=y", {"a.map[{slash}a-b]": "x", "a.map[{slash}ab]": "y"}),
    ],
)
def test_a_profile_replaces_a_whole_list(base, layer, expected):
    text = f"{base}\n#---\nspring.config.activate.on-profile=prod\n{layer}\n"
    assert read(text, "prod", name="a.properties").texts == expected


def test_a_later_file_replaces_a_list_in_another_notation_only_for_spring():
    texts = ("a: {hosts: [x, y]}\nb: 1\n", "a.hosts[0]: z\n")
    for name, expected in (("application", ["b", "a.hosts[0]"]), ("shop", ["a/hosts", "b", "a.hosts[0]"])):
        assert list(kv_file.to_keys(kv_file.read([(f"{name}.yml", one) for one in texts])).texts) == expected


LISTS = "app:\n  hosts: [a, 2.50]\n  back-ends: [{url: x, tags: [t]}]\n  none: []\n  text: '[1]'\n  ids[0].a: b\n"


def test_each_entry_of_a_list_gets_a_variable_for_spring():
    texts = folders.with_types(read(f"spring.application.name: shop\n{LISTS}"))
    assert settings_variables.Variables("").convert(texts) == {
        "SPRING_APPLICATION_NAME": "shop",
        "APP_HOSTS_0": "a",
        "APP_HOSTS_1": "2.50",
        "APP_BACK_ENDS_0_URL": "x",
        "APP_BACK_ENDS_0_TAGS_0": "t",
        "APP_NONE": "",
        "APP_TEXT": "[1]",
        "APP_IDS_0_A": "b",
    }


def test_a_list_stays_one_variable_without_a_property_of_spring_and_the_apply_says_so():
    layers = kv_file.read([("application.yml", f"spring: {{discount: 5}}\n{LISTS}")])
    variables = settings_variables.Variables("").convert(folders.with_types(kv_file.to_keys(layers)))
    assert (variables["APP_HOSTS"], ["--env-json" in one for one in layers.notes]) == ('["a",2.50]', [True])


def test_a_mapping_that_no_variable_can_spell_draws_a_warning():
    texts = folders.with_types(read("spring.application.name: shop\nroutes: {/a: b}\n"))
    assert ["routes" in one for one in settings_variables.Variables("").warnings(texts, None)] == [True]


@pytest.mark.parametrize("form", ["a: &a [{}]\nb: [{}]\n", "{{a: &a [{}], b: [{}]}}\n"])
def test_the_limit_on_aliases_applies_to_all_documents_together(form):
    document = form.format(",".join("1" * 200), ",".join(["*a"] * 200))
    assert kv_file.read([("application.yml", "---\n".join([document] * 2))])
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.read([("application.yml", "---\n".join([document] * 20))])
    assert len(caught.value.findings) == 1


@pytest.mark.parametrize(("name", "separator"), [("application.yml", "---\n"), ("a.properties", "#---\n")])
def test_documents_are_limited_and_merged_in_linear_time(monkeypatch, name, separator):
    documents = [f"a{number}: 1\n" for number in range(settings_size.DOCUMENTS)]
    visits, original = [], settings_keys.Node.without_tags
    monkeypatch.setattr(settings_keys.Node, "without_tags", lambda node: visits.append(1) or original(node))
    assert len(read(separator.join(documents), name=name).texts) == len(documents) >= len(visits)
    with pytest.raises(errors.TooLargeError):
        read(separator.join([*documents, "b: 1\n"]), name=name)


def test_a_file_with_many_documents_has_a_lower_limit_of_values(monkeypatch):
    monkeypatch.setattr(settings_size, "MERGED_VALUES", 3)
    assert read("a: 1\nb: 1\nc: 1\nd: 1\n").texts
    with pytest.raises(errors.TooLargeError):
        read("a: 1\n---\nb: 1\n---\nc: 1\nd: 1\n")
