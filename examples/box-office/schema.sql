create table sales (order_id uuid primary key, price numeric not null);
create table reports (id text primary key, show text not null, takings numeric not null);
