"""The default stages try each common label at one site before the last stage."""

from coordinator.keyspace.stages import selection

CHANGE = frozenset({selection.Difference(b"tax", b"7", "")})


def choose(labels):
    labels = {f"b{number:03}": own.split() for number, own in enumerate(labels)}
    differences = dict.fromkeys(labels, CHANGE)
    stages = selection.choose(("1", "10%", "rest"), dict.fromkeys(labels, ()), differences, differences, (), labels)
    return [[" ".join(labels[site]) for site in stage.sites] for stage in stages[:-1]]


def test_the_first_stage_stays_one_site_and_the_second_has_one_for_each_other_label():
    assert choose(["de"] * 6 + ["fr"] * 2 + ["it"] * 2) == [["de"], ["fr", "it"]]


def test_only_sites_with_proven_labels_fill_the_second_stage():
    assert choose(["de", *["fr"] * 20, *["de"] * 19]) == [["de"], ["fr", "de", "de"]]


def test_a_label_of_a_single_site_adds_no_stage():
    assert choose([f"de shop={number}" for number in range(10)]) == [["de shop=0"]]


def test_no_new_label_is_tried_twice_if_other_sites_can_try_the_rest():
    sites = ["de small", "fr big", "fr big", "fr kiosk", "de kiosk", "de big"]
    assert choose(sites) == [["de small"], ["fr big", "de kiosk"]]


def test_many_labels_do_not_make_the_second_stage_a_rollout():
    assert [len(stage) for stage in choose([f"mall={number // 2}" for number in range(40)])] == [1, 5]
