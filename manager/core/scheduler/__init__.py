"""The scheduler (pure): node filters, scoring, spread and binpack placement, and the reasons why no node fits."""
