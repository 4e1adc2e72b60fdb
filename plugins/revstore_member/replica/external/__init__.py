"""The parts of a member that are specific to consensus with an external log."""
