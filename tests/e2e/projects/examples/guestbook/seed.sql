-- To recreate the sample database: sqlite3 data/guestbook.db < seed.sql
pragma journal_mode = wal;
create table entries (id integer primary key, message text not null);
insert into entries (message) values ('Lovely place');
