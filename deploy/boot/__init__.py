"""Boot service of cloud machines, the same on every cloud. It starts at each boot and runs until shutdown.

It founds or joins the cluster, publishes tokens and addresses for the next machine, and leaves on a termination notice.
Installing pyswarm is in `deploy/cloud_init`; the interface that each cloud implements is in `interface.py`.
"""
