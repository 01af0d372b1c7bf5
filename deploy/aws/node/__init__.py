"""AWS implementation of the `deploy/boot` cloud interface, using only aiohttp: nodes have no boto3.

metadata.py    instance metadata, termination notices and credentials (IMDSv2)
calls.py       signed calls, and the meaning of their errors
cloud.py       shared state and tokens in Parameter Store, the lifecycle hook, CloudFormation signals
"""

from pyswarm.deploy.aws.node.cloud import connect

__all__ = ["connect"]
