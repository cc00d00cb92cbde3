"""`admin compare` on a healthy cluster. The tests of `meridian-node` plant the differences."""

import pytest

from support.drills.deployment import small_playground


@pytest.mark.ci
def test_compare(program, folder):
    with small_playground(program, folder) as cluster:
        cluster.create_table()
        cluster.client().create_table("regional", [])

        def completed(*words):
            results = cluster.admin("compare", *words, "--timeout", "2m")
            assert results["differing_replicas"] == results["differing_items"] == []
            return [region["completed"] for region in results["regions"]]

        assert completed("run", "regional") == [2, 0, 0]
        # Each partition of the global table is also compared with two other regions.
        assert completed("run") == completed("show", "--keys") == [8, 6, 6]
        with pytest.raises(OSError, match="there is no table missing"):
            cluster.admin("compare", "run", "missing")
        with pytest.raises(OSError, match="no difference is known"):
            cluster.admin("compare", "replace", "--partition", 16, "--node", 1)
