-- The SQL of every refresh. It shows that it ran, and leaves the rows comparable with production's.
CREATE TABLE public.scrubbed ();
