//! Command kinds.

use crate::decide::VERSION_MIN;
use crate::rows::{BrokerRole, DeviceFacts, Inventory};

use super::*;

/// The requested change.
#[derive(Clone, PartialEq, prost::Oneof)]
#[allow(clippy::large_enum_variant, reason = "few commands are in memory at a time")]
pub enum Body {
    /// A version 1 command that was stored with the class of another kind. Always rejected.
    #[prost(message, tag = "15")]
    Misnamed(()),
    /// The first command of a cluster.
    #[prost(message, tag = "16")]
    InitCluster(InitCluster),
    /// Raises the cluster version.
    #[prost(message, tag = "17")]
    RaiseMinVersion(RaiseMinVersion),
    /// Advances cluster time if there is nothing else to write. Changes only the state: no journal row.
    #[prost(message, tag = "18")]
    Tick(()),
    /// Registers a proposing client (one per boot of a broker).
    #[prost(message, tag = "19")]
    RegisterClient(RegisterClient),
    /// Publishes a broker's own description; also its first registration.
    #[prost(message, tag = "20")]
    PutBroker(PutBroker),
    /// Removes a broker permanently.
    #[prost(message, tag = "21")]
    RemoveBroker(RemoveBroker),
    /// Starts or stops draining a broker.
    #[prost(message, tag = "22")]
    DrainBroker(DrainBroker),
    /// Applies a transaction of configuration objects: all or nothing.
    #[prost(message, tag = "23")]
    Apply(Apply),
    /// Changes the freshness lease and the hold time.
    #[prost(message, tag = "24")]
    PutSettings(PutSettings),
    /// Creates an administrator token.
    #[prost(message, tag = "25")]
    CreateToken(CreateToken),
    /// Revokes an administrator token.
    #[prost(message, tag = "26")]
    RevokeToken(RevokeToken),
    /// Creates a directory, or replaces its token.
    #[prost(message, tag = "27")]
    PutDirectory(PutDirectory),
    /// Creates a user.
    #[prost(message, tag = "28")]
    CreateUser(UserFields),
    /// Replaces all of a user's fields with those from the directory.
    #[prost(message, tag = "29")]
    ReplaceUser(ReplaceUser),
    /// Deletes a user.
    #[prost(message, tag = "30")]
    DeleteUser(DeleteUser),
    /// Creates a group.
    #[prost(message, tag = "31")]
    CreateGroup(GroupFields),
    /// Changes a group: its names, and members to add and remove, or the whole member list.
    #[prost(message, tag = "32")]
    ChangeGroup(ChangeGroup),
    /// Deletes a group.
    #[prost(message, tag = "33")]
    DeleteGroup(DeleteGroup),
    /// Creates an enrolment secret.
    #[prost(message, tag = "34")]
    CreateEnrolKey(CreateEnrolKey),
    /// Revokes an enrolment secret.
    #[prost(message, tag = "35")]
    RevokeEnrolKey(RevokeEnrolKey),
    /// Uses an enrolment secret. The proposer has checked the CSR's proof of possession.
    #[prost(message, tag = "36")]
    Enrol(Enrol),
    /// Records a certificate that the issuer signed.
    #[prost(message, tag = "37")]
    CertificateIssued(CertificateIssued),
    /// Revokes a device, workload, connector or broker: raises its generation, which voids its certificates.
    #[prost(message, tag = "38")]
    Revoke(Revoke),
    /// Records connector availability changes that one broker observed.
    #[prost(message, tag = "39")]
    Availability(AvailabilityChanges),
    /// Advances cursors that receivers acknowledged, or deletes those of deleted streams. Changes only the state: no
    /// journal row.
    #[prost(message, tag = "40")]
    MoveCursors(MoveCursors),
    /// Deletes journal rows up to a sequence number.
    #[prost(message, tag = "41")]
    CompactJournal(CompactJournal),
    /// Changes how long the event journal is kept.
    #[prost(message, tag = "42")]
    KeepJournal(KeepJournal),
    /// Releases identities that are held since the state was restored from an earlier one.
    #[prost(message, tag = "43")]
    Release(Release),
    /// Sets cluster time forward, further than the leader follows the voters' clocks on its own.
    #[prost(message, tag = "44")]
    SetTime(SetTime),
    /// Deletes rows that are no longer needed, and keeps the others. Changes only the state: no journal row.
    #[prost(message, tag = "45")]
    Forget(Forget),
    /// Changes one of the limits on what the installation may hold.
    #[prost(message, tag = "46")]
    SetLimit(SetLimit),
    /// Publishes the public key under which others seal data for the proposing broker.
    #[prost(message, tag = "47")]
    PutSealingKey(PutSealingKey),
    /// Adds a cluster key, under which secrets are sealed from then on.
    #[prost(message, tag = "48")]
    AddSecretKey(AddSecretKey),
    /// Shares a cluster key with brokers that lack it.
    #[prost(message, tag = "49")]
    ShareSecretKey(ShareSecretKey),
    /// Replaces secrets sealed under an older key with the same secrets sealed under the newest.
    #[prost(message, tag = "50")]
    ResealSecrets(ResealSecrets),
    /// Moves a connector to another connector group.
    #[prost(message, tag = "51")]
    MoveConnector(MoveConnector),
    /// Deletes a revoked connector.
    #[prost(message, tag = "52")]
    DeleteConnector(DeleteConnector),
    /// Logs in a user.
    #[prost(message, tag = "53")]
    LogIn(LogIn),
    /// Ends a login.
    #[prost(message, tag = "54")]
    LogOut(LogOut),
    /// Records that identity providers have confirmed logins. Changes only the state: no journal row.
    #[prost(message, tag = "55")]
    ConfirmLogins(ConfirmLogins),
    /// Requests a login with a code. Changes only the state: no journal row.
    #[prost(message, tag = "56")]
    AskLoginCode(AskLoginCode),
    /// Records who approved a login with a code. Changes only the state: no journal row.
    #[prost(message, tag = "57")]
    AnswerLoginCode(AnswerLoginCode),
    /// Gives the members of a group an administrator's role.
    #[prost(message, tag = "58")]
    SetGroupRole(SetGroupRole),
    /// Disables a user or a device, or enables it again.
    #[prost(message, tag = "59")]
    Disable(Disable),
    /// Records what a device, or a device management system, reports about the device. An `at_ms` of 0 stands for the
    /// time of the log entry.
    #[prost(message, tag = "60")]
    ReportFacts(DeviceFacts),
    /// Records a user's request for access that somebody has to approve.
    #[prost(message, tag = "61")]
    RequestAccess(RequestAccess),
    /// Approves or refuses such a request, or ends an approval.
    #[prost(message, tag = "62")]
    AnswerAccess(AnswerAccess),
    /// Gives a private name an IPv4 address, or notes that it is still used.
    #[prost(message, tag = "63")]
    AssignAddress(AssignAddress),
    /// Records what an agent reports about its host. Changes only the state: no journal row.
    #[prost(message, tag = "64")]
    ReportInventory(Inventory),
    /// Sets the mode of a host, a site or a policy. A change that begins to enforce rolls back unless it is confirmed.
    #[prost(message, tag = "65")]
    SetMode(SetMode),
    /// Confirms such a change.
    #[prost(message, tag = "66")]
    ConfirmMode(ConfirmMode),
    /// Publishes the key with which a portal signs identity headers, in place of its last one.
    #[prost(message, tag = "67")]
    PublishSigningKey(PublishSigningKey),
    /// Ends a login at a portal, and the others of its user in the same browser.
    #[prost(message, tag = "68")]
    LogOutBrowser(LogOut),
    /// Deletes a revoked machine or workload.
    #[prost(message, tag = "69")]
    DeleteRevoked(DeleteRevoked),
    /// Revokes the tokens, SCIM tokens and enrolment secrets that an administrator made, and what those tokens made.
    #[prost(message, tag = "70")]
    RevokeMade(RevokeMade),
    /// Creates a user in the local directory, with an invitation.
    #[prost(message, tag = "71")]
    AddUser(AddUser),
    /// Creates many such users, or replaces their invitations: all or nothing.
    #[prost(message, tag = "101")]
    InviteUsers(InviteUsers),
    /// Changes or deletes a user of the local directory.
    #[prost(message, tag = "72")]
    ChangeUser(ChangeUser),
    /// Stores the passkey or password that an invited user has chosen.
    #[prost(message, tag = "73")]
    AcceptInvitation(AcceptInvitation),
    /// Counts an attempt to sign in, or uses up a one-time password. Changes only the state: no journal row.
    #[prost(message, tag = "74")]
    UseAccount(UseAccount),
    /// Records what became of mailed invitations. Changes only the state: no journal row.
    #[prost(message, tag = "120")]
    RecordMail(RecordMail),
    /// Records a step of an ACME order.
    #[prost(message, tag = "75")]
    OrderCertificate(OrderCertificate),
    /// Keeps sessions that an administrator has cut from being resumed. Changes only the state: no journal row.
    #[prost(message, tag = "76")]
    CutSessions(CutSessions),
    /// Lets the other portals of a group answer an ACME challenge. Changes only the state: no journal row.
    #[prost(message, tag = "77")]
    ShareChallenge(ShareChallenge),
    /// Creates a token with which a program uses one web application.
    #[prost(message, tag = "78")]
    CreatePortalToken(CreatePortalToken),
    /// Revokes such a token.
    #[prost(message, tag = "79")]
    RevokePortalToken(RevokePortalToken),
    /// Creates an ephemeral identity for the holder of a token, or renews it. A renewal with the same claims changes only the
    /// state: no journal row.
    #[prost(message, tag = "80")]
    Join(Join),
    /// Ends an ephemeral identity at its holder's request.
    #[prost(message, tag = "81")]
    Leave(Leave),
    /// Removes ephemeral identities that have ended, and keeps the others.
    #[prost(message, tag = "82")]
    RemoveEnded(RemoveEnded),
    /// Replaces the segments that a join rule publishes.
    #[prost(message, tag = "83")]
    Publish(Publish),
    /// Ends every login, portal token, code and invitation of a user.
    #[prost(message, tag = "84")]
    SignOutUser(SignOutUser),
    /// Makes the actor responsible for the automation that another administrator created.
    #[prost(message, tag = "85")]
    AdoptMade(AdoptMade),
    /// Lists a machine for readmission. Changes only the state: no journal row.
    #[prost(message, tag = "86")]
    RequestReadmission(RequestReadmission),
    /// Readmits or rejects such a machine.
    #[prost(message, tag = "87")]
    Readmit(Readmit),
    /// Removes a machine or device at its own request.
    #[prost(message, tag = "88")]
    Retire(Retire),
    /// Publishes the key that verifies the proposing broker's checkpoints. Changes only the state: no journal row.
    #[prost(message, tag = "92")]
    PutCheckpointKey(PutCheckpointKey),
    /// Records that a checkpoint has proved a rollback. The cluster admits nobody for the rest of the epoch.
    #[prost(message, tag = "93")]
    ReportRollback(ReportRollback),
    /// Creates an owner's token for root on the proposing voter.
    #[prost(message, tag = "89")]
    RecoverOwner(RecoverOwner),
    /// Takes cluster time back, for root on the proposing voter.
    #[prost(message, tag = "90")]
    RewindTime(RewindTime),
    /// Removes stolen brokers, or replaces everything that they knew, for root on the proposing voter.
    #[prost(message, tag = "151")]
    RecoverFromTheft(RecoverFromTheft),
    /// Records which problems a destination has been told about. Changes only the state: no journal row.
    #[prost(message, tag = "100")]
    RecordAlerts(RecordAlerts),
    /// Records when devices were last connected. Changes only the state: no journal row.
    #[prost(message, tag = "130")]
    RecordSightings(RecordSightings),
    /// Adds or removes a passkey of the user who is signed in.
    #[prost(message, tag = "110")]
    ChangePasskeys(ChangePasskeys),
    /// Sets or removes the end date of a user or membership.
    #[prost(message, tag = "140")]
    SetEndDate(SetEndDate),
    /// Applies the end dates of a user or policy that have passed.
    #[prost(message, tag = "141")]
    Expire(Expire),
    /// Rotates, renews or imports the certificate authority (CA).
    #[prost(message, tag = "150")]
    ChangeCa(ChangeCa),
    /// Starts, configures, pauses, resumes or turns off the updates of groups of machines.
    #[prost(message, tag = "160")]
    ChangeUpdates(ChangeUpdates),
    /// Takes the next step in a group's rollout.
    #[prost(message, tag = "161")]
    AdvanceUpdate(AdvanceUpdate),
    /// Replaces the phone settings of a portal group.
    #[prost(message, tag = "170")]
    SetPhoneAccess(SetPhoneAccess),
    /// Stores a WireGuard key for a portal group that has none.
    #[prost(message, tag = "171")]
    SetPhoneKey(SetPhoneKey),
    /// Enrols a phone for a user, who has yet to sign in on it.
    #[prost(message, tag = "172")]
    AddPhone(AddPhone),
    /// Ends the logins of a session that an OpenID provider has logged out.
    #[prost(message, tag = "190")]
    ProviderLogout(ProviderLogout),
    /// Records the settings of a directory's sync, confirms its held changes, or stops expecting it.
    #[prost(message, tag = "185")]
    ChangeSync(ChangeSync),
    /// Turns the autopilot on or off, or changes its settings.
    #[prost(message, tag = "200")]
    SetAutopilot(SetAutopilot),
    /// Extends the offline grants of connectors, and deletes those that ended long ago.
    #[prost(message, tag = "201")]
    GrantOffline(GrantOffline),
    /// The audit log has the gains and losses of access up to the history's record with this number.
    #[prost(uint64, tag = "202")]
    MarkAudited(u64),
    /// Approves a device.
    #[prost(message, tag = "203")]
    ApproveDevice(crate::Id),
    /// Replaces a local user's password, and signs them out everywhere.
    #[prost(message, tag = "204")]
    ChangePassword(ChangePassword),
    /// Stores a key that signs users in to servers.
    #[prost(message, tag = "205")]
    AddServerKey(super::AddServerKey),
    /// Makes such a key the one of its kind that signs.
    #[prost(message, tag = "206")]
    SwitchServerKey(crate::Id),
    /// Deletes such a key.
    #[prost(message, tag = "207")]
    DropServerKey(crate::Id),
    /// Says that holders of a name are the same or different, or frees a name.
    #[prost(message, tag = "208")]
    SettleNames(SettleNames),
    /// Stores the addresses that connectors have found for host names.
    #[prost(message, tag = "209")]
    Locate(super::Locate),
    /// Carries out a shut-out that a broker accepted without a quorum, in a way that an administrator can undo.
    #[prost(message, tag = "210")]
    Suspend(crate::shut_out::ShutOut),
    /// Records failed requests of directories. Changes only the state: no journal row.
    #[prost(message, tag = "211")]
    RecordProvisioning(RecordProvisioning),
    /// Disconnects a directory, dismisses its failed requests, or sets its limit for silence.
    #[prost(message, tag = "212")]
    ChangeDirectory(ChangeDirectory),
    /// Renames an administrator token.
    #[cfg(feature = "next")]
    #[prost(message, tag = "1000")]
    RenameToken(RenameToken),
}

impl Body {
    /// The command that deletes a revoked machine or workload.
    pub fn delete(subject: Subject) -> Self {
        match subject {
            Subject::Connector(connector) => Self::DeleteConnector(DeleteConnector { connector }),
            subject => Self::DeleteRevoked(DeleteRevoked { subject: Some(subject) }),
        }
    }

    /// The name of its kind, without its content.
    pub fn kind(&self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
    }

    /// The first cluster version that has this kind and all its fields. The leader refuses the command until then.
    pub fn since_version(&self) -> u32 {
        match self {
            #[cfg(feature = "next")]
            Self::RenameToken(_) => 7,
            _ => VERSION_MIN,
        }
    }

    /// The role that a broker needs to propose this command; none if any broker may.
    pub fn proposer_role(&self) -> Option<BrokerRole> {
        match self {
            Self::Enrol(_) | Self::CertificateIssued(_) | Self::Join(_) | Self::Leave(_) | Self::Publish(_) => Some(BrokerRole::Issuer),
            Self::ChangeCa(_) => Some(BrokerRole::Issuer),
            Self::Availability(_) | Self::ReportInventory(_) | Self::PublishSigningKey(_) | Self::LogOutBrowser(_) => Some(BrokerRole::Edge),
            Self::ShareChallenge(_)
            | Self::ReportRollback(_)
            | Self::RecordSightings(_)
            | Self::Locate(_)
            | Self::GrantOffline(_)
            | Self::CreatePortalToken(CreatePortalToken { login: Some(_), .. })
            | Self::RevokePortalToken(RevokePortalToken { login: Some(_), .. }) => Some(BrokerRole::Edge),
            Self::RecoverOwner(_) | Self::RecoverFromTheft(_) | Self::RewindTime(_) => Some(BrokerRole::Voter),
            // Proposed by the leader.
            Self::CompactJournal(_) | Self::RecordAlerts(_) | Self::MarkAudited(_) => Some(BrokerRole::Voter),
            // Proposed by brokers on their own behalf.
            Self::InitCluster(_)
            | Self::Tick(())
            | Self::RegisterClient(_)
            | Self::PutBroker(_)
            | Self::DrainBroker(_)
            | Self::MoveCursors(_)
            | Self::Forget(_)
            | Self::Expire(_)
            | Self::RemoveEnded(_)
            | Self::PutSealingKey(_)
            | Self::PutCheckpointKey(_)
            // Any broker that has a key may share it.
            | Self::ShareSecretKey(_)
            | Self::ResealSecrets(_)
            | Self::SetPhoneKey(_)
            // The leader, and an issuer for its backup.
            | Self::AdvanceUpdate(_)
            // The edge for devices, and `web` for device management systems.
            | Self::ReportFacts(_)
            // The edge for clients, and `web` for browsers.
            | Self::RequestAccess(_)
            | Self::AssignAddress(_) => None,
            // Administrators and directories are served only on `web`, and `web` brokers may have every cluster key.
            _ => Some(BrokerRole::Web),
        }
    }
}
