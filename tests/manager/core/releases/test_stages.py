"""In which order a release deploys the services around a one-time step."""

import pytest
from lib.specs.builders import a_service_spec

from pyswarm.manager.core.releases.stages import stages_of
from pyswarm.proto.model.spec import Dependency
from pyswarm.proto.model.states import StartCondition

OTHERS = [
    a_service_spec("pool", depends_on=(Dependency("db", StartCondition.STARTED),)),
    a_service_spec("migrate", depends_on=(Dependency("pool", StartCondition.HEALTHY),)),
    a_service_spec("web", depends_on=(Dependency("migrate", StartCondition.COMPLETED),)),
    a_service_spec("proxy", depends_on=(Dependency("web", StartCondition.STARTED),)),
]
ALL = {"db", "pool", "migrate", "web", "proxy"}


def stages(changed, *, unfinished=(), existing=ALL, pulling=()):
    specs = [a_service_spec("db"), *OTHERS]
    return stages_of(
        specs, steps={"migrate"}, changed=changed, unfinished=unfinished, existing=existing, pulling=pulling
    )


@pytest.mark.parametrize(
    ("changed", "others", "held_back"),
    [
        pytest.param(ALL, {"existing": ()}, [], id="the managers order a first deploy"),
        pytest.param({"db", "web"}, {}, [], id="no step runs"),
        pytest.param(
            {"db", "web"}, {"pulling": {"db"}}, [{"pool", "migrate", "web", "proxy"}], id="a dependency downloads"
        ),
        pytest.param({"db", "web"}, {"pulling": {"web"}}, [], id="a dependent downloads"),
        pytest.param(ALL, {"existing": (), "pulling": ALL}, [], id="a first deploy downloads all at once"),
        pytest.param({"migrate"}, {}, [], id="nothing that waits is changed"),
        pytest.param({"migrate", "proxy"}, {}, [{"web", "proxy"}], id="dependents"),
        pytest.param({"web"}, {"unfinished": {"migrate"}}, [{"web", "proxy"}], id="the step still runs"),
        pytest.param({"migrate", "web"}, {"existing": ALL - {"web"}}, [{"web", "proxy"}], id="a new dependent"),
        pytest.param({"db", "migrate"}, {}, [{"migrate", "web", "proxy"}], id="dependencies"),
        pytest.param({"db", "migrate", "web"}, {}, [{"migrate", "web", "proxy"}, {"web", "proxy"}], id="both"),
    ],
)
def test_a_step_runs_between_its_dependencies_and_its_dependents(changed, others, held_back):
    result = stages(changed, **others)
    assert [{name for stage in result[number:] for name in stage} for number in range(1, len(result))] == held_back
    assert sorted(name for stage in result for name in stage) == sorted(ALL), "each is applied, or restarted, once"
