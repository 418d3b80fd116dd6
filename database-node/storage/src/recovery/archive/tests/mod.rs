mod archiver;
mod histories;
mod model;
mod permissions;
mod planning;
mod retention;
