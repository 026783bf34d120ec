//! What a member needs from the disk and the operating system, and what happens if it does not get it.
//!
//! | file | |
//! |---|---|
//! | `full` | no space is left: the error names the cause, and the directory works again when there is space |
//! | `shared` | data directories with files that do not belong to quorate |
//! | `lost` | files are deleted, moved or replaced while the member runs |
//! | `replica` | a replica goes on without a copy, and uses its disk again later |
//! | `shortage` | the process runs out of file descriptors or threads |
//! | `forked` | child processes |

mod forked;
mod full;
mod lost;
mod replica;
mod shared;
mod shortage;
