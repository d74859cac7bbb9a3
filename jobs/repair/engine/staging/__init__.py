"""Loading changes into temporary tables of the target, in the form that the live tables have now."""
