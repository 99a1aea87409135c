"""These tests need Node.js, Go and Maven, and download packages, so they run only when they are named."""


def pytest_ignore_collect(collection_path, config):
    """None leaves the decision to others."""
    return None if any("tests/sdks" in argument for argument in config.args) else True
