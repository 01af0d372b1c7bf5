"""What managers write by themselves fits an entry of consensus, however large what they were given is."""

from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.common.validation.specs import MAX_SERVICE_BYTES, validate_service_spec
from pyswarm.manager.core.dispatcher.reports import TEXT_MAX
from pyswarm.manager.store.batch import ATOMIC_PART_BYTES, encoded
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.model.objects import UpdateStatus
from pyswarm.proto.model.spec import ContainerSpec
from pyswarm.proto.model.states import UpdateState


def test_the_largest_accepted_service_fits_with_everything_that_managers_add_to_it():
    """One that did not would end each manager that leads, whenever there is something to write of it."""
    service = a_service("web", container=ContainerSpec("web:1", env=("A=" + "x" * (MAX_SERVICE_BYTES - 1_000),)))
    validate_service_spec(service.spec)
    status = UpdateStatus(UpdateState.ROLLBACK_STARTED, message="\N{BOMB}" * 2 * TEXT_MAX)
    changes = (
        Update(replace(service, previous_spec=service.spec, update_status=status)),
        Create(a_revision(service, version=0)),
    )
    assert len(encoded(changes).encoded) < ATOMIC_PART_BYTES
