"""A revstore transport that opens one TCP connection per call."""
