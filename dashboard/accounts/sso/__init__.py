"""Single sign-on through one OpenID Connect provider, which `pgbr.oidc` configures."""
