"""The checks in lib/docker_migration/migration.py show their values when they fail, as a test's own do."""

import pytest

pytest.register_assert_rewrite("lib.docker_migration.migration")
