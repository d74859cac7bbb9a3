"""Views outside the admin's model pages."""
