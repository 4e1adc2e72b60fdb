"""A revstore policy that checks values against a JSON schema."""
