"""Two machines behind NAT are upgraded from the last release under load, and begin to encrypt by themselves."""

import pytest
from lib.labs import release
from lib.vm.two_clouds import WAYS, pyswarm, two_clouds
from lib.vm.vm_node import until

pytestmark = pytest.mark.vm


def test_an_upgrade_under_load_encrypts_every_way_and_restarts_no_task() -> None:
    with two_clouds(version=release.built(release.LAST_RELEASE)) as clouds:
        pyswarm(clouds.worker, *clouds.init())
        clouds.deploy()
        assert clouds.readable_ways() == WAYS
        # The last release has its own tunnel for this, which must work between it and this one.
        pyswarm(clouds.manager, "proxy", "update", "--encrypted")
        until("the route is encrypted", lambda: clouds.readable_ways() == WAYS - {"route"})
        containers = clouds.containers()

        with clouds.under_load():
            clouds.manager.upgrade()
            until(
                "the alert names vm2",
                lambda: "Upgrade pyswarm on vm2" in clouds.manager.run("pyswarm", "alerts", "--format=json").output,
            )
            assert clouds.readable_ways() == WAYS - {"route"}
            assert "node vm2 would not accept" in pyswarm(clouds.manager, "update", "--rotate-data-path-keys", status=1)

            clouds.worker.upgrade()
            until("no way is plain", lambda: clouds.readable_ways() == set())

            former_keys = clouds.public_keys()
            with clouds.capturing() as readable:
                pyswarm(clouds.manager, "update", "--rotate-data-path-keys")
                until("both nodes use new keys", lambda: clouds.public_keys().isdisjoint(former_keys))
            assert readable == set()

        assert clouds.containers() == containers
        assert "PyswarmPathUnencrypted" not in pyswarm(clouds.manager, "alerts", "--format=json")
