"""AWS provider. Logic that is the same on every cloud is in `deploy/machines` and `deploy/boot`.

cluster.yaml, refresh.py     the CloudFormation template, usable on its own; a script that embeds its user-data
spec.py, provider.py         `pyswarm deploy … aws`, with boto3 through api.py
config.py                    pure: converts the options to the template's parameters
checks.py, prices.py         preflight checks and cost estimate
stack.py, groups.py, bucket.py    the resources that are created and deleted
node/                        AWS calls made by the machines themselves, without boto3
"""
