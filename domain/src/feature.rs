//! What each cluster version added. Code asks [`State::supports`](crate::State::supports) for a feature by name.
//!
//! **Invariant:** a released feature never moves to another version, because `decide` must replay old logs unchanged.

macro_rules! features {
    ($($version:literal => { $($(#[$doc:meta])+ $name:ident,)+ })+) => {
        /// Behaviour that starts when the cluster is finalised at a version that every broker supports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($($(#[$doc])+ $name,)+)+
        }

        impl Feature {
            /// The first cluster version that has the feature.
            pub const fn version(self) -> u32 {
                match self {
                    $($(Self::$name)|+ => $version,)+
                }
            }
        }
    };
}

features! {
    5 => {
        /// A change of members has the users' IDs besides their numbers.
        MemberIds,
        /// A voter can become a learner again.
        Demotion,
        /// When a directory renames a user, whoever gets the old name also gets the restrictions on it.
        NameHandover,
        /// A lead cannot redirect a published application, and a temporary administrator cannot extend a lead.
        LeadLimits,
        /// Every group that was created here lists its members in its row, and has a history.
        OneGroupKind,
        /// A policy stays a lead's while an administrator's file says so.
        LeadOwnership,
        /// An administrator's deny of a delegated application covers the other names of its servers.
        AliasDenies,
        /// A deny that names a directory is shown with it, also after a rename or deletion.
        QualifiedDenies,
        /// A name stays with its user or group however a file spells it, and however often it has changed.
        Spellings,
        /// Policy tests follow a user who is renamed.
        TestsFollowUsers,
        /// Changes keep the old values of rows, so that earlier states can be rebuilt.
        History,
        /// Policies are analysed as trees, not searched as text.
        TypedConditions,
        /// Team leads answer the access requests for their applications.
        LeadApprovals,
        /// Local users change their own passwords.
        OwnPasswords,
        /// The organisation sets how long local sign-ins last, also those that exist.
        LocalLoginLife,
    }
    4 => {
        /// An audit record of a change has the row as it was before.
        AuditedOldValues,
        /// The leader records outages in the audit log.
        AvailabilityRecords,
        /// An OpenID provider can end a sign-in by naming its own session.
        BackChannelLogout,
        /// Brokers serve web applications without an enrolled portal.
        BuiltInPortal,
        /// A certificate records when and by which CA it was issued, and what it replaces.
        CertificateHistory,
        /// Brokers publish the keys that sign their audit checkpoints.
        CheckpointKeys,
        /// Users and group memberships can have an end date.
        EndDates,
        /// A revoked or expired portal token is remembered for a while.
        EndedPortalTokens,
        /// A user who already exists can be invited.
        ExistingUserInvitations,
        /// An audit search can return only the first part of each change.
        FirstPartsSearch,
        /// A directory remembers the hash of its previous SCIM token.
        FormerScimTokens,
        /// The claim `groups` comes from the groups that a directory pushes.
        GroupClaims,
        /// Disabling a user voids their invitations.
        InvitationGenerations,
        /// Invitations can be sent by mail, except to present and former administrators.
        InvitationMail,
        /// An agent's confirmed mode `enforce` outlasts its revocation.
        LastingEnforcement,
        /// What an administrator created ends when they leave, and a cluster always keeps an owner.
        Leavers,
        /// Groups that were created here are one kind, distinct from those of a directory.
        LocalGroups,
        /// A restore records the range of IDs that it lost.
        LostIds,
        /// A deny rule covers every group or user of that name.
        NamesakeDenies,
        /// Local users manage their own passkeys.
        OwnPasskeys,
        /// Credentials end when their identity provider is removed, or refuses the user.
        ProviderSignOut,
        /// A publication names the revision against which its policy tests ran.
        PublishedPolicyTests,
        /// Configuration can take over a published application.
        PublishedTakeover,
        /// A machine with an expired certificate can wait for an administrator to readmit it.
        Readmission,
        /// Objects can be renamed, and references follow them.
        Renames,
        /// Lowering a lifetime also shortens the credentials that exist.
        ShortenedLifetimes,
        /// The state records when each device was last seen.
        Sightings,
        /// OpenID Connect's `state` carries the page to return to.
        SignInDestination,
    }
}
