"""A revstore authenticator that checks passwords in an LDAP directory."""
