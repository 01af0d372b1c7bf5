create table products (name text primary key);
insert into products values ('teapot');
