"""Operations on jobs of any kind: cancel, rerun, delete and list."""
