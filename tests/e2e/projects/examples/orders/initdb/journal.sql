CREATE TABLE journal (id serial PRIMARY KEY, entry text NOT NULL);
