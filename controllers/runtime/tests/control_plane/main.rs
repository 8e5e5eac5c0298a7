//! The controllers and the scheduler, with their own credentials and elections, against a real API server and store in
//! this process. The tests act for the kubelets.

mod controllers;
mod plane;
mod scheduler;
mod scheduler_devices;
