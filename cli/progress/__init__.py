"""Progress display: follow a service until it converges. The decision and the bars are pure; the loop does the I/O."""
