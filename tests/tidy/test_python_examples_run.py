"""Every page of the manual that has Python examples has a test that runs all of them."""

from tests.support import manual

TESTS = {
    "how-to/coordinate.md": "keys/test_kv_render.py",
    "how-to/develop.md": "keys/test_dev.py",
    "how-to/role-type.md": "programs/test_roles_page.py",
    "how-to/service-discovery.md": "programs/test_services.py",
    "how-to/settings.md": "keys/test_settings_guide.py",
    "reference/etcd.md": "etcd_port/test_etcd_api_programs.py",
    "reference/python-client.md": "keys/test_published_keys.py",
}


def test_each_page_with_python_examples_is_run_by_a_test():
    pages = [str(path.relative_to(manual.DOCS)) for path in manual.DOCS.rglob("*.md")]
    pages.remove("design/testing.md")  # its example is a fragment of the simulation, not a user's program
    assert set(filter(manual.python_examples, pages)) == TESTS.keys()
    for page, test in TESTS.items():
        assert f'python_examples("{page}")' in (manual.DOCS.parent / "tests" / "integration" / test).read_text()
