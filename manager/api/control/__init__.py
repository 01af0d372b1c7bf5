"""The Control service. `servicer` combines the methods of the other modules."""
