"""Boot service of cloud machines, the same on every cloud. It runs from every boot for as long as the machine does.

It founds or joins the cluster, publishes tokens and addresses for the next machine, and leaves on a termination notice.
Installing pyswarm is in `deploy/cloud_init`; the interface that each cloud implements is in `interface.py`.
"""
