"""Complete format 7: store the facts that earlier formats left to old tasks, old records and message texts."""
