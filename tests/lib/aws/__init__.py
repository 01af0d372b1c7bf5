"""A local AWS mock for deployment tests: moto, plus CloudFormation, IAM checks and the EC2 metadata service."""
