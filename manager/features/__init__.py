"""What pyswarm adds to the core, one folder each: routes, volumes, reboots, alerts and so on."""
