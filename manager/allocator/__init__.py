"""Pure: hands out published ports, subnets and addresses. When they are written, orchestrator and scheduler decide."""
